//! Sign-in: auth methods, binding rules, and the bodies of the login routes.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::api_struct;
use crate::value::{Bytes, DurationString, ObjectId, SharedStr, Time};
use crate::variable::Redacted;

api_struct! {
    /// A method of exchanging the credentials of another system for a token.
    pub struct AclAuthMethod {
        pub config: Option<AclAuthMethodConfig> = "Config",
        pub create_index: u64 = "CreateIndex",
        pub create_time: Time = "CreateTime",
        pub default: bool = "Default",
        pub hash: Bytes = "Hash",
        pub max_token_ttl: DurationString = "MaxTokenTTL",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: Time = "ModifyTime",
        pub name: SharedStr = "Name",
        /// `local` or `global`.
        pub token_locality: SharedStr = "TokenLocality",
        pub token_name_format: String = "TokenNameFormat",
        /// `JWT` or `OIDC`.
        pub kind: SharedStr = "Type",
    }

    /// The provider of an auth method, and the claims that its tokens must have.
    pub struct AclAuthMethodConfig {
        pub allowed_redirect_uris: Vec<String> = "AllowedRedirectURIs",
        pub bound_audiences: Vec<String> = "BoundAudiences",
        pub bound_issuer: Vec<String> = "BoundIssuer",
        pub claim_mappings: BTreeMap<String, String> = "ClaimMappings",
        pub clock_skew_leeway: DurationString = "ClockSkewLeeway",
        pub discovery_ca_pem: Vec<String> = "DiscoveryCaPem",
        pub expiration_leeway: DurationString = "ExpirationLeeway",
        pub jwks_ca_cert: String = "JWKSCACert",
        pub jwks_url: String = "JWKSURL",
        pub jwt_validation_pub_keys: Vec<String> = "JWTValidationPubKeys",
        pub list_claim_mappings: BTreeMap<String, String> = "ListClaimMappings",
        pub not_before_leeway: DurationString = "NotBeforeLeeway",
        pub oidc_client_assertion: Redacted<Option<Map<String, Value>>> = "OIDCClientAssertion",
        pub oidc_client_id: String = "OIDCClientID",
        pub oidc_client_secret: Redacted<String> = "OIDCClientSecret",
        pub oidc_disable_user_info: bool = "OIDCDisableUserInfo",
        pub oidc_discovery_url: String = "OIDCDiscoveryURL",
        pub oidc_enable_pkce: bool = "OIDCEnablePKCE",
        pub oidc_scopes: Vec<String> = "OIDCScopes",
        pub signing_algs: Vec<String> = "SigningAlgs",
        pub verbose_logging: bool = "VerboseLogging",
    }

    /// Gives a role, a policy or management to the logins that its selector matches.
    pub struct AclBindingRule {
        pub auth_method: SharedStr = "AuthMethod",
        pub bind_name: String = "BindName",
        /// `role`, `policy` or `management`.
        pub bind_type: SharedStr = "BindType",
        pub create_index: u64 = "CreateIndex",
        pub create_time: Time = "CreateTime",
        pub description: String = "Description",
        pub hash: Bytes = "Hash",
        pub id: ObjectId = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: Time = "ModifyTime",
        pub selector: String = "Selector",
    }

    /// The body of `/v1/acl/login`.
    pub struct AclLoginRequest {
        pub auth_method_name: SharedStr = "AuthMethodName",
        pub login_token: Redacted<String> = "LoginToken",
    }

    /// The body of `/v1/acl/oidc/auth-url`.
    pub struct OidcAuthUrlRequest {
        pub auth_method_name: SharedStr = "AuthMethodName",
        pub client_nonce: Redacted<String> = "ClientNonce",
        pub redirect_uri: String = "RedirectURI",
    }

    /// The URL at which the browser signs in.
    pub struct OidcAuthUrlResponse {
        pub auth_url: String = "AuthURL",
    }

    /// The body of `/v1/acl/oidc/complete-auth`.
    pub struct OidcCompleteAuthRequest {
        pub auth_method_name: SharedStr = "AuthMethodName",
        pub client_nonce: Redacted<String> = "ClientNonce",
        pub code: Redacted<String> = "Code",
        pub iss: String = "Iss",
        pub redirect_uri: String = "RedirectURI",
        pub state: String = "State",
    }
}
