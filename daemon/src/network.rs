//! Builds the agent's RPC network and HTTPS settings from the `tls` block, and reloads their certificates.

use std::sync::Arc;

use anyhow::Context as _;
use async_trait::async_trait;
use nomadd_config::{Config, Tls, TlsVersion};
use nomadd_http::Encryption;
use nomadd_rpc::{
    Class, Connection, Dial, Https, HttpsClients, Limits, MinTlsVersion, Network, NetworkConfig, Reachability, Role,
    TlsFiles, TlsRules, Upgrade,
};
use nomadd_runtime::Runtime;

/// Dials other agents. Raft traffic gets its own connections.
#[derive(Clone, Debug)]
pub struct Dialer(pub Network);

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

#[async_trait]
impl Dial for Dialer {
    fn dial(&self, address: &str) -> Arc<dyn Connection> {
        self.0.to(address, Class::Calls)
    }
    fn dial_region(&self, address: &str, region: &nomadd_model::Text) -> Arc<dyn Connection> {
        self.0.to_region(address, Class::Calls, region)
    }
    async fn probe(&self, address: &str) -> Reachability {
        self.0.probe(address).await
    }
}

impl nomadd_raft::Peers for Dialer {
    fn to(&self, server: &nomadd_raft::Server, bulk: bool) -> Arc<dyn Connection> {
        self.0.to(&server.address, if bulk { Class::Bulk } else { Class::Raft })
    }
}

/// The RPC network and the API's TLS settings. Both can reload their certificates.
#[derive(Clone)]
pub struct Security {
    /// The RPC transport to other agents.
    pub network: Network,
    https: Option<Arc<Https>>,
}

fn files(tls: &Tls) -> Option<TlsFiles> {
    let min_version = match tls.min_version {
        TlsVersion::V12 => MinTlsVersion::Tls12,
        TlsVersion::V13 => MinTlsVersion::Tls13,
    };
    let suites = tls.cipher_suites.iter().map(|name| (*name).to_owned()).collect();
    let (ca, cert, key) = (tls.ca_file.clone()?, tls.cert_file.clone()?, tls.key_file.clone()?);
    Some(TlsFiles { ca, cert, key, rules: TlsRules { min_version, suites } })
}

impl Security {
    /// Reads the certificates that the configuration names.
    pub fn new(config: &Config, runtime: &Runtime) -> anyhow::Result<Self> {
        let tls = &config.tls;
        let files = files(tls);
        let network = NetworkConfig {
            role: if config.server.enabled { Role::Server } else { Role::Client },
            tls: files.clone().filter(|_| tls.rpc),
            verify_server_hostname: tls.verify_server_hostname,
            upgrade: if tls.rpc_upgrade_mode { Upgrade::Mixed } else { Upgrade::Strict },
            limits: Limits {
                handshake: config.limits.rpc_handshake.to_std(),
                connections_per_address: config.limits.rpc_connections,
                ..Limits::default()
            },
            ..NetworkConfig::plain(config.region.as_str())
        };
        let network = Network::new(network, runtime.clone()).context("cannot use the certificates of the tls block")?;
        let clients = if tls.verify_https_client { HttpsClients::Verified } else { HttpsClients::Anyone };
        let https = match files.filter(|_| tls.http) {
            Some(files) => {
                Some(Arc::new(Https::new(&files, clients).context("cannot use the certificates of the tls block")?))
            }
            None => None,
        };
        Ok(Self { network, https })
    }

    /// The TLS settings for the HTTP listeners; `None` for plain HTTP.
    pub fn encryption(&self) -> Option<Encryption> {
        let https = Arc::clone(self.https.as_ref()?);
        Some(Arc::new(move || https.config()))
    }

    /// Reloads the certificates. If a set is invalid, the old one stays in use.
    pub fn reload(&self, tls: &Tls) -> anyhow::Result<()> {
        let Some(files) = files(tls) else {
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
    fn the_configuration_knows_exactly_the_suites_that_there_are() {
        let mut supported = nomadd_rpc::cipher_suites();
        supported.sort();
        let mut known = nomadd_config::CIPHER_SUITES.to_vec();
        known.sort_unstable();
        assert_eq!(known, supported);
    }
}
