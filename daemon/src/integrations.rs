//! Maps the `acl`, `vault`, `consul` and `client.artifact` blocks to the settings of the crates that use them.

use nomadd_client::VaultConfig;
use nomadd_config::{Artifact, Config, UpstreamTls};
use nomadd_discovery::external_consul::{ConsulConfig, Endpoint};
use nomadd_driver::artifact::ArtifactConfig;
use nomadd_model::Redacted;
use nomadd_server::config::{AclConfig, IdentityConfig, VaultIdentity};

/// The server's access control.
pub fn acl_config(config: &Config) -> AclConfig {
    AclConfig {
        enabled: config.acl.enabled,
        authoritative_region: config.server.authoritative_region.as_str().into(),
        replication_token: Redacted(config.acl.replication_token.0.clone()),
        min_token_ttl: config.acl.token_min_expiration_ttl,
        max_token_ttl: config.acl.token_max_expiration_ttl,
        token_gc_age: config.server.gc.acl_token,
        bootstrap_reset_file: None,
    }
}

/// The server's workload identity settings.
pub fn identity_config(config: &Config) -> IdentityConfig {
    let identity_for = |vault: &nomadd_config::Vault| match vault.default_identity.clone() {
        None => VaultIdentity::default(),
        Some(nomadd_config::DefaultIdentity { audience, ttl, env, file, extra_claims }) => {
            let audience = if audience.is_empty() { VaultIdentity::default().audience } else { audience };
            VaultIdentity { audience, ttl, env, file, extra_claims }
        }
    };
    let enabled = config.vaults.iter().filter(|(_, vault)| vault.enabled);
    IdentityConfig {
        oidc_issuer: config.server.oidc_issuer.clone(),
        vaults: enabled.map(|(name, vault)| (name.clone(), identity_for(vault))).collect(),
    }
}

/// The Vault clusters that the client's tasks may use.
pub fn vault_configs(config: &Config) -> Vec<VaultConfig> {
    let to_config = |(name, vault): (&String, &nomadd_config::Vault)| VaultConfig {
        name: name.clone(),
        endpoint: endpoint(&vault.address, &vault.tls),
        namespace: vault.namespace.clone(),
        auth_path: vault.jwt_auth_backend_path.clone(),
        default_role: vault.create_from_role.clone(),
        default_lease: config.client.vault_default_lease.to_std(),
    };
    config.vaults.iter().filter(|(_, vault)| vault.enabled).map(to_config).collect()
}

/// The external Consul, if one is configured. As in Nomad, the token may come from the environment instead of a file.
pub fn consul_config(config: &Config) -> Option<ConsulConfig> {
    let consul = config.consul.as_ref()?;
    let token = Some(consul.token.0.clone()).filter(|token| !token.is_empty());
    Some(ConsulConfig {
        endpoint: endpoint(&consul.address, &consul.tls),
        token: Redacted(token.or_else(|| std::env::var("CONSUL_HTTP_TOKEN").ok()).unwrap_or_default()),
        basic_auth: Redacted(consul.auth.0.clone()),
        timeout: consul.timeout.to_std(),
    })
}

/// The limits of artifact downloads.
pub fn artifact_config(artifact: &Artifact) -> ArtifactConfig {
    ArtifactConfig {
        http_read_timeout: artifact.http_read_timeout.to_std(),
        git_timeout: artifact.git_timeout.to_std(),
        s3_timeout: artifact.s3_timeout.to_std(),
        http_max_size: artifact.http_max_size,
        decompression_size_limit: artifact.decompression_size_limit,
        decompression_file_count_limit: artifact.decompression_file_count_limit,
        disable_filesystem_isolation: artifact.disable_filesystem_isolation,
        filesystem_isolation_extra_paths: artifact.filesystem_isolation_extra_paths.clone(),
        disable_artifact_inspection: artifact.disable_artifact_inspection,
        set_environment_variables: artifact.set_environment_variables.clone(),
    }
}

fn endpoint(address: &str, tls: &UpstreamTls) -> Endpoint {
    let UpstreamTls { ca_file, ca_path, cert_file, key_file, server_name, skip_verify } = tls.clone();
    let server_name = Some(server_name).filter(|name| !name.is_empty());
    Endpoint { address: address.to_owned(), ca_file, ca_path, cert_file, key_file, server_name, skip_verify }
}
