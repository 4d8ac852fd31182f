//! Builds the agent's RPC network and HTTPS settings from the `tls` block, and reloads their certificates.

use std::sync::Arc;

use anyhow::Context as _;
use async_trait::async_trait;
use nomadd_config::{Config, Tls, TlsVersion};
use nomadd_http::TlsProvider;
use nomadd_rpc::{
    Connection, Dial, HttpsClientAuth, HttpsTlsConfig, Limits, MinTlsVersion, Network, NetworkConfig, Reachability,
    Role, TlsFiles, TlsPolicy, TrafficClass, UpgradeMode,
};
use nomadd_runtime::Runtime;

/// Dials other agents. Raft traffic gets its own connections.
#[derive(Clone, Debug)]
pub struct Dialer(pub Network);

impl std::fmt::Debug for TransportSecurity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransportSecurity").finish_non_exhaustive()
    }
}

#[async_trait]
impl Dial for Dialer {
    fn dial(&self, address: &str) -> Arc<dyn Connection> {
        self.0.connection(address, TrafficClass::SmallRpcs)
    }
    fn dial_region(&self, address: &str, region: &nomadd_model::SharedStr) -> Arc<dyn Connection> {
        self.0.connection_to_region(address, TrafficClass::SmallRpcs, region)
    }
    async fn probe(&self, address: &str) -> Reachability {
        self.0.probe(address).await
    }
}

impl nomadd_raft::Peers for Dialer {
    fn connection(&self, server: &nomadd_raft::Server, bulk: bool) -> Arc<dyn Connection> {
        self.0.connection(&server.address, if bulk { TrafficClass::Bulk } else { TrafficClass::Raft })
    }
}

/// The RPC network and the API's TLS settings. Both can reload their certificates.
#[derive(Clone)]
pub struct TransportSecurity {
    /// The RPC transport to other agents.
    pub network: Network,
    https: Option<Arc<HttpsTlsConfig>>,
}

fn tls_files(tls: &Tls) -> Option<TlsFiles> {
    let min_version = match tls.min_version {
        TlsVersion::V12 => MinTlsVersion::Tls12,
        TlsVersion::V13 => MinTlsVersion::Tls13,
    };
    let suites = tls.cipher_suites.iter().map(|name| (*name).to_owned()).collect();
    let (ca, cert, key) = (tls.ca_file.clone()?, tls.cert_file.clone()?, tls.key_file.clone()?);
    Some(TlsFiles { ca, cert, key, policy: TlsPolicy { min_version, suites } })
}

impl TransportSecurity {
    /// Reads the certificates that the configuration names.
    pub fn new(config: &Config, runtime: &Runtime) -> anyhow::Result<Self> {
        let tls = &config.tls;
        let files = tls_files(tls);
        let network_config = NetworkConfig {
            role: if config.server.enabled { Role::Server } else { Role::Client },
            tls: files.clone().filter(|_| tls.rpc),
            verify_server_hostname: tls.verify_server_hostname,
            upgrade_mode: if tls.rpc_upgrade_mode { UpgradeMode::AllowPlaintext } else { UpgradeMode::Strict },
            limits: Limits {
                handshake_timeout: config.limits.rpc_handshake_timeout.to_std(),
                max_connections_per_address: config.limits.rpc_max_conns_per_client,
                ..Limits::default()
            },
            ..NetworkConfig::plaintext(config.region.as_str())
        };
        let network =
            Network::new(network_config, runtime.clone()).context("cannot use the certificates of the tls block")?;
        let client_auth = if tls.verify_https_client { HttpsClientAuth::Required } else { HttpsClientAuth::Disabled };
        let https = match files.filter(|_| tls.http) {
            Some(files) => Some(Arc::new(
                HttpsTlsConfig::new(&files, client_auth).context("cannot use the certificates of the tls block")?,
            )),
            None => None,
        };
        Ok(Self { network, https })
    }

    /// The TLS settings for the HTTP listeners; `None` for plain HTTP.
    pub fn https_config(&self) -> Option<TlsProvider> {
        let https = Arc::clone(self.https.as_ref()?);
        Some(Arc::new(move || https.config()))
    }

    /// Reloads the certificates. If a set is invalid, the old one stays in use.
    pub fn reload(&self, tls: &Tls) -> anyhow::Result<()> {
        let Some(files) = tls_files(tls) else {
            anyhow::ensure!(
                !tls.rpc && !tls.http,
                "ca_file, cert_file or key_file is no longer set; disabling TLS needs a restart of the agent"
            );
            return Ok(());
        };
        if tls.rpc {
            self.network.reload(&files)?;
        }
        if let Some(https) = &self.https {
            https.reload(&files)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn configurable_cipher_suites_match_the_supported_ones() {
        let mut supported = nomadd_rpc::cipher_suites();
        supported.sort();
        let mut configurable = nomadd_config::CIPHER_SUITES.to_vec();
        configurable.sort_unstable();
        assert_eq!(configurable, supported);
    }
}
