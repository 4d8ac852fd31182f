//! `login`: exchanges a JWT, or a sign-in at an OIDC provider, for an ACL token.

mod callback;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use nomadd_api::Request;
use nomadd_model::{
    AclAuthMethod, AclLoginRequest, AclToken, OidcAuthUrlRequest, OidcAuthUrlResponse, OidcCompleteAuthRequest,
    Redacted,
};

use super::acl::token;
use super::job::requests;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, program_name};
use crate::output::OutputFlags;
use crate::text::printable;
use crate::{browser, input};

/// Arguments of `login`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The auth method [default: the cluster's default method]
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// For a JWT method: @FILE, - for standard input, or the JWT itself
    #[arg(long, value_name = "JWT")]
    login_token: Option<String>,
    /// Local address for the OIDC redirect
    #[arg(long, value_name = "HOST:PORT", default_value = "localhost:4649")]
    oidc_callback_addr: String,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, mut context: Context) -> CommandResult {
    // Users often log in because their token has expired, and sending it would fail the request.
    context.client.token.clear();
    let request = Request::get("/v1/acl/auth-methods");
    let methods: Option<Vec<AclAuthMethod>> = requests::call(&context, request, "listing ACL auth methods").await?;
    let methods = methods.unwrap_or_default();
    let method = select_method(&methods, args.method.as_deref())?;
    let token = match (method.kind == "OIDC", &args.login_token) {
        (true, None) => login_with_oidc(method, &args.oidc_callback_addr, &context).await?,
        (false, Some(argument)) => login_with_jwt(method, argument, &context).await?,
        (true, Some(_)) => {
            return Err(Failure::new(format!(
                "Auth method {:?} is of type OIDC and takes no -login-token",
                &*method.name
            )));
        }
        (false, None) => return Err(Failure::usage("A JWT auth method needs -login-token", "login")),
    };
    if !args.output.is_machine_readable() {
        println!("Successfully logged in via {} and {}\n", method.kind, method.name);
    }
    token::print_token(&token, &args.output)
}

fn select_method<'a>(methods: &'a [AclAuthMethod], name: Option<&str>) -> Result<&'a AclAuthMethod, Failure> {
    methods.iter().find(|method| name.map_or(method.default, |name| method.name == name)).ok_or_else(|| {
        let problem = match name {
            Some(name) => format!("Auth method {name:?} not found"),
            None => "There is no default auth method: name one with -method".to_owned(),
        };
        match methods.iter().map(|method| &*method.name).collect::<Vec<_>>().join(", ") {
            names if names.is_empty() => Failure::new(format!(
                "The cluster has no auth methods: '{} acl auth-method create' adds one",
                program_name()
            )),
            names => Failure::new(format!("{problem}. The cluster has: {}", printable(&names))),
        }
    })
}

async fn login_with_jwt(method: &AclAuthMethod, argument: &str, context: &Context) -> Result<AclToken, Failure> {
    let jwt = match input::path_from_argument(argument) {
        Some(path) => {
            input::read_secret(path).map_err(|error| Failure::new(format!("Error reading {path}: {error}")))?
        }
        None => argument.trim().to_owned(),
    };
    let body = AclLoginRequest { auth_method_name: method.name.clone(), login_token: Redacted(jwt) };
    requests::call_with_body(context, Request::put("/v1/acl/login"), &body, "performing login").await
}

async fn login_with_oidc(method: &AclAuthMethod, address: &str, context: &Context) -> Result<AclToken, Failure> {
    let listener = callback::Listener::bind(address).await?;
    let mut random = [0; 24];
    getrandom::fill(&mut random).map_err(|error| Failure::new(format!("Error generating a nonce: {error}")))?;
    let auth_url_request = OidcAuthUrlRequest {
        auth_method_name: method.name.clone(),
        client_nonce: Redacted(BASE64_URL_SAFE_NO_PAD.encode(random)),
        redirect_uri: format!("http://{address}{}", callback::PATH),
    };
    let OidcAuthUrlResponse { auth_url } =
        requests::call_with_body(context, Request::put("/v1/acl/oidc/auth-url"), &auth_url_request, "performing login")
            .await?;
    eprintln!("Complete the login in your browser. If none opens, go to:\n\n    {}\n", printable(&auth_url));
    let state = callback::query_parameters(&auth_url).remove("state").unwrap_or_default();
    tokio::spawn(async move {
        if let Err(error) = browser::open(&auth_url).await {
            eprintln!("No browser was opened: {error}");
        }
    });
    let mut redirect = listener.wait_for_redirect(&state).await?;
    let mut take_parameter = |name: &str| redirect.parameters.remove(name).unwrap_or_default();
    let (code, iss, error, description) =
        (take_parameter("code"), take_parameter("iss"), take_parameter("error"), take_parameter("error_description"));
    let result = if error.is_empty() {
        let OidcAuthUrlRequest { auth_method_name, client_nonce, redirect_uri } = auth_url_request;
        let body =
            OidcCompleteAuthRequest { auth_method_name, client_nonce, code: Redacted(code), iss, redirect_uri, state };
        requests::call_with_body(context, Request::put("/v1/acl/oidc/complete-auth"), &body, "performing login").await
    } else {
        let reason = printable(format!("{error} {description}").trim());
        Err(Failure::new(format!("Error performing login: the provider refused it: {reason}")))
    };
    redirect.respond_with_outcome(result.is_ok()).await;
    result
}
