//! The command tree. Each command group is an enum in its own file, and each command has a file in the group's
//! directory.
//!
//! A command consists of `Args`, which clap parses, and `run`. Groups only dispatch.

pub mod acl;
pub mod agent;
pub mod agent_info;
pub mod aliases;
pub mod alloc;
pub mod arguments;
pub mod check;
pub mod completions;
pub mod confirm;
pub mod deployment;
pub mod doctor;
pub mod eval;
pub mod event;
pub mod find;
pub mod fmt;
pub mod job;
pub mod kv;
pub mod login;
pub mod man;
pub mod members;
pub mod monitor;
pub mod namespace;
pub mod node;
pub mod operator;
pub mod page;
pub mod plugin;
pub mod scaling;
pub mod server;
pub mod service;
pub mod status;
pub mod system;
pub mod template;
pub mod tls;
pub mod ui;
pub mod var;
pub mod version;
pub mod volume;

use clap::Subcommand;

use crate::context::{AgentAccess, Context};
use crate::failure::CommandResult;

/// The top-level commands and command groups.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run, update, inspect and stop jobs
    #[command(subcommand)]
    Job(job::Job),
    /// Manage ACL policies, roles, tokens, auth methods and binding rules
    #[command(subcommand)]
    Acl(acl::Acl),
    /// Show statistics about the agent
    AgentInfo(agent_info::Args),
    /// Interact with allocations
    #[command(subcommand)]
    Alloc(alloc::Alloc),
    /// Check the agent's health, with exit codes for monitoring systems
    Check(check::Args),
    /// Inspect and control deployments
    #[command(subcommand)]
    Deployment(deployment::Deployment),
    /// Check whether this host can run an agent and tasks, and suggest fixes
    Doctor(doctor::Args),
    /// Inspect and delete evaluations
    #[command(subcommand)]
    Eval(eval::Eval),
    /// Stream cluster events
    #[command(subcommand)]
    Event(event::Event),
    /// Rewrite job and configuration files in the canonical format
    Fmt(fmt::Args),
    /// Read and write the key-value store that templates use
    #[command(subcommand)]
    Kv(kv::Kv),
    /// Exchange an OIDC sign-in or a JWT for an ACL token
    Login(login::Args),
    /// List all servers and clients known to gossip; works without a leader
    Members(members::Args),
    /// Stream the log of an agent
    Monitor(monitor::Args),
    /// Manage namespaces
    #[command(subcommand)]
    Namespace(namespace::Namespace),
    /// Interact with nodes
    #[command(subcommand)]
    Node(node::Node),
    /// Operate the cluster: Raft, scheduler, snapshots, keys and raw API requests
    #[command(subcommand)]
    Operator(operator::Operator),
    /// Show CSI plugins
    #[command(subcommand)]
    Plugin(plugin::Plugin),
    /// Inspect scaling policies
    #[command(subcommand)]
    Scaling(scaling::Scaling),
    /// Interact with servers
    #[command(subcommand)]
    Server(server::Server),
    /// Show registered services and their health
    #[command(subcommand)]
    Service(service::Service),
    /// List all jobs, or show the status of the object with an ID or prefix
    Status(status::Args),
    /// Run garbage collection and reconcile job summaries
    #[command(subcommand)]
    System(system::System),
    /// Render templates with the cluster's data
    #[command(subcommand)]
    Template(template::Template),
    /// Create and inspect TLS certificates for the cluster
    #[command(subcommand)]
    Tls(tls::Tls),
    /// Open the web UI
    Ui(ui::Args),
    /// Store, read and lock encrypted variables
    #[command(subcommand)]
    Var(var::Var),
    /// Print the version of nomadctl and the Nomad version it is compatible with
    Version(version::Args),
    /// Manage CSI volumes and dynamic host volumes
    #[command(subcommand)]
    Volume(volume::Volume),
    /// Write shell completions to standard output
    #[command(hide = true)]
    Completions(completions::Args),
    /// Write man pages into a directory
    #[command(hide = true)]
    Man(man::Args),
    #[command(flatten)]
    Alias(job::Alias),
    #[command(flatten)]
    OtherAlias(aliases::Alias),
}

impl Command {
    /// Returns whether the command contacts an agent.
    pub fn agent_access(&self) -> AgentAccess {
        match self {
            Self::Doctor(_) | Self::Fmt(_) | Self::Tls(_) | Self::Version(_) | Self::Completions(_) | Self::Man(_) => {
                AgentAccess::Unused
            }
            _ => AgentAccess::Required,
        }
    }
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Job(command) => command.run(context).await,
            Self::AgentInfo(args) => agent_info::run(args, context).await,
            Self::Alloc(command) => command.run(context).await,
            Self::Check(args) => check::run(args, context).await,
            Self::Deployment(command) => command.run(context).await,
            Self::Doctor(args) => doctor::run(args),
            Self::Eval(command) => command.run(context).await,
            Self::Event(command) => command.run(context).await,
            Self::Fmt(args) => fmt::run(args),
            Self::Acl(command) => command.run(&context).await,
            Self::Kv(command) => command.run(&context).await,
            Self::Login(args) => login::run(args, context).await,
            Self::Members(args) => members::run(args, context).await,
            Self::Monitor(args) => monitor::run(args, context).await,
            Self::Namespace(command) => command.run(context).await,
            Self::Node(command) => command.run(context).await,
            Self::Operator(command) => command.run(context).await,
            Self::Plugin(command) => command.run(context).await,
            Self::Scaling(command) => command.run(context).await,
            Self::Server(command) => command.run(context).await,
            Self::Service(command) => command.run(context).await,
            Self::Status(args) => status::run(args, context).await,
            Self::System(command) => command.run(context).await,
            Self::Template(command) => command.run(context).await,
            Self::Tls(command) => command.run(context).await,
            Self::Ui(args) => ui::run(args, context).await,
            Self::Var(command) => command.run(context).await,
            Self::Volume(command) => command.run(context).await,
            Self::Version(args) => version::run(args, context).await,
            Self::Completions(args) => completions::run(args),
            Self::Man(args) => man::run(args),
            Self::Alias(command) => command.run(context).await,
            Self::OtherAlias(command) => command.run(context).await,
        }
    }
}
