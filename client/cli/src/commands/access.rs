//! `inkfast access`: client permissions (ACLs) and blocks.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use inkfast::Client;
use inkfast_catalog::Catalog;
use inkfast_catalog::access::{ALL_CLIENTS, AccessRules, ClientAccess, Grant, Right, Subject};
use inkfast_wire::{PeerName, Role, check_label};
use serde::Serialize;

use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Output, note, print_line, table};

/// What is said about a cluster that ignores its grants.
pub(super) const OPEN_ACCESS: &str =
    "access is allowed by default (`inkfast access close` enforces the ACLs)";

#[derive(clap::Subcommand)]
pub(crate) enum AccessCommand {
    /// Grants a client permission to read, write or delete logs
    ///
    /// Replaces the client's grant with the same pattern, and warns if that removes permissions.
    ///
    /// A permission covers every step of its operation: --delete alone deletes an open log, and fences its writer. With
    /// --delete, a client may also show a closed log, a ledger, a policy and cursors, and watch leaders. With --write,
    /// it may also seal a log, set its options and properties, announce a leader, and recover a ledger.
    Grant(GrantArgs),
    /// Revokes one of a client's grants, or all of them
    Revoke {
        #[command(flatten)]
        client: ClientArg,
        /// The log name or pattern of the grant, as printed by `list`. A grant for a namespace with the same name is
        /// revoked too [default: all grants]
        #[arg(value_name = "LOG")]
        pattern: Option<String>,
        /// Revokes only grants for ledger namespaces
        #[arg(long)]
        namespace: bool,
    },
    /// Lists all grants and blocked clients
    List(Output),
    /// Prints a client's effective permissions on a log
    Check {
        #[command(flatten)]
        client: ClientArg,
        /// The name of the log
        #[arg(value_name = "LOG")]
        name: String,
        /// Treats LOG as a ledger namespace
        #[arg(long)]
        namespace: bool,
    },
    /// Blocks a client: all servers refuse it and close its connections
    Block(ClientArg),
    /// Unblocks a client
    Unblock(ClientArg),
    /// Allows all access regardless of grants, except to blocked clients
    Open,
    /// Denies access by default: clients have only the permissions granted to them
    ///
    /// Fails if any connected client has no grants, and names those clients.
    /// A client, including `inkfast status`, counts as connected for up to 10 s after its exit.
    Close {
        /// Proceeds even if connected clients would lose access
        #[arg(long)]
        force: bool,
    },
}

#[derive(clap::Args)]
pub(crate) struct ClientArg {
    /// The name in the client's certificate, or * for all clients
    #[arg(value_name = "CLIENT")]
    client: String,
}

#[derive(clap::Args)]
pub(crate) struct GrantArgs {
    #[command(flatten)]
    client: ClientArg,
    /// The name of the log. A trailing * matches any suffix
    #[arg(value_name = "LOG")]
    pattern: String,
    /// Treats LOG as a namespace of ledgers that are not part of a log
    #[arg(long)]
    namespace: bool,
    /// Allows reading, tailing, and creating, moving and deleting the client's own cursors
    #[arg(long, required_unless_present_any = ["write", "delete"])]
    read: bool,
    /// Allows creating, taking over, appending and rolling. Implies --read
    #[arg(long)]
    write: bool,
    /// Allows trimming, deleting and rolling, setting the retention policy, and changing the cursors
    /// of all clients
    #[arg(long)]
    delete: bool,
}

impl AccessCommand {
    /// Rejects names and patterns that can never match. `revoke` and `unblock` accept them, because earlier
    /// releases may have stored them.
    fn check(&self) -> Result<(), CommandError> {
        let (client, log_validity) = match self {
            Self::Grant(args) => (&args.client, args.grant().check_pattern()),
            Self::Check { client, name, namespace } => {
                (client, subject(name.clone(), *namespace).check_name())
            }
            Self::Block(ClientArg { client }) if client == ALL_CLIENTS => {
                return Err(CommandError::Usage(
                    "* cannot be blocked: name a single client".to_owned(),
                ));
            }
            Self::Block(client) => (client, Ok(())),
            Self::Revoke { .. }
            | Self::Unblock(_)
            | Self::List(_)
            | Self::Open
            | Self::Close { .. } => return Ok(()),
        };

        client.check()?;
        log_validity.map_err(|why| {
            CommandError::Usage(format!(
                "LOG can never match: {why}; use a valid name, or in a grant a prefix with *"
            ))
        })
    }

    const fn user(&self) -> User {
        match self {
            Self::List(_) | Self::Check { .. } => User::Client,
            _ => User::Admin,
        }
    }

    /// Validates the arguments, connects to the cluster, and runs the subcommand.
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        self.check()?;
        let connection = config::connect(self.user(), config).await?;
        let catalog = connection.catalog();
        match self {
            Self::Grant(args) => args.run(catalog).await,
            Self::Revoke { client: ClientArg { client }, pattern, namespace } => {
                // Without a pattern, all grants are revoked.
                let is_kept = |grant: &Grant| {
                    let has_other_pattern =
                        pattern.as_ref().is_some_and(|revoked| grant.pattern != *revoked);
                    has_other_pattern || namespace && !grant.is_namespace
                };
                let rules = catalog.access_rules().await?;
                let grants = rules.clients().get(&client).map(|access| &access.grants[..]);
                let revokes_nothing = grants.unwrap_or_default().iter().all(is_kept);
                if revokes_nothing {
                    let why = "no matching grant; `inkfast access list` shows the existing grants";
                    return Err(CommandError::Failed(why.to_owned()));
                }

                let revoke = |access: &mut ClientAccess| access.grants.retain(is_kept);
                catalog.change_access(&client, revoke).await?;
                Ok(print_line(format_args!("revoked from client {client}"))?)
            }
            Self::List(output) => {
                Ok(output.print(&AccessView::new(&catalog.access_rules().await?))?)
            }
            Self::Check { client: ClientArg { client }, name, namespace } => {
                let rules = catalog.access_rules().await?;
                Ok(print_line(describe_permissions(&rules, &client, &subject(name, namespace)))?)
            }
            Self::Block(ClientArg { client }) => {
                catalog.change_access(&client, |access| access.is_blocked = true).await?;
                Ok(print_line(format_args!("client {client} is blocked"))?)
            }
            Self::Unblock(ClientArg { client }) => {
                catalog.change_access(&client, |access| access.is_blocked = false).await?;
                Ok(print_line(format_args!("client {client} is not blocked"))?)
            }
            // Deny by default is stored as `needs_grants` in the ACL of `*`, which stands for all clients.
            Self::Open => {
                catalog
                    .change_access(ALL_CLIENTS, |all_clients| all_clients.needs_grants = false)
                    .await?;
                Ok(print_line("access is allowed by default")?)
            }
            Self::Close { force } => {
                if !force {
                    check_connected(&connection).await?;
                }
                catalog
                    .change_access(ALL_CLIENTS, |all_clients| all_clients.needs_grants = true)
                    .await?;
                Ok(print_line("access is denied by default")?)
            }
        }
    }
}

impl GrantArgs {
    fn grant(&self) -> Grant {
        let Self { namespace: is_namespace, read, write, delete, .. } = *self;
        Grant { pattern: self.pattern.clone(), is_namespace, read, write, delete }
    }

    /// Stores the grant in place of one with the same pattern, and warns if the client loses permissions by that.
    async fn run(self, catalog: &Catalog) -> Result<(), CommandError> {
        let client = &self.client.client;
        let grant = self.grant();
        let old_rules = catalog.access_rules().await?;
        let replace = |access: &mut ClientAccess| {
            access.grants.retain(|old| !has_same_pattern(old, &grant));
            access.grants.push(grant.clone());
        };
        catalog.change_access(client, replace).await?;

        if !old_rules.needs_grants() {
            note(format_args!("warning: the grant has no effect yet: {OPEN_ACCESS}"));
        }
        let prefix = grant.pattern.strip_suffix('*').unwrap_or(&grant.pattern);
        if prefix.contains('*') {
            note(format_args!(
                "warning: in the pattern '{}', a * that is not at the end matches only itself",
                grant.pattern
            ));
        }

        let old_grants =
            old_rules.clients().get(client).into_iter().flat_map(|access| &access.grants);
        let replaced = old_grants.filter(|old| has_same_pattern(old, &grant));
        let lost_permissions = names(replaced.flat_map(|old| old.lost_with(&grant)));
        if !lost_permissions.is_empty() {
            let subject = subject(self.pattern, self.namespace);
            // The command is built from the old rules, so it grants the old permissions as well as the new ones.
            let command =
                old_rules.grant_command(client, &Vec::from_iter(grant.rights()), &subject);
            note(format_args!(
                "warning: this replaces an earlier grant, and removes these permissions: {}; to keep them, \
                 run `{command}`",
                lost_permissions.join(", ")
            ));
        }
        Ok(print_line(format_args!("client {client} may {grant}"))?)
    }
}

impl ClientArg {
    /// Fails if no certificate can have the name, and suggests a correction. `*` is valid, and stands for all clients.
    fn check(&self) -> Result<(), CommandError> {
        let client = &self.client;
        if client == ALL_CLIENTS {
            return Ok(());
        }
        let Err(error) = check_label(client) else { return Ok(()) };

        // A client's name is one DNS label. The user may have typed capitals, or the certificate's full name, which
        // parses as a `PeerName`.
        let lowercase = client.to_ascii_lowercase();
        let advice = match lowercase.parse() {
            Ok(PeerName { name, role: Role::Client, .. }) => {
                format!("use only the first label: '{name}'")
            }
            Ok(PeerName { role, .. }) => format!("ACLs and blocks do not apply to the role {role}"),
            Err(_) if check_label(&lowercase).is_ok() => format!("did you mean '{lowercase}'?"),
            Err(_) => "use the name that was passed to `inkfast certs create --name`".to_owned(),
        };
        Err(CommandError::Usage(format!("no certificate can have this name: {error}; {advice}")))
    }
}

const fn subject(name: String, is_namespace: bool) -> Subject {
    if is_namespace { Subject::Namespace(name) } else { Subject::Log(name) }
}

fn names(rights: impl Iterator<Item = Right>) -> Vec<String> {
    rights.map(|right| right.to_string()).collect()
}

/// Fails if a client that is connected to a running bookie has no grants, because deny by default would lock it out.
async fn check_connected(client: &Client) -> Result<(), CommandError> {
    let catalog = client.catalog();
    let rules = catalog.access_rules().await?;
    let mut without_grants = BTreeSet::new();
    for (bookie, _) in catalog.registrations().await? {
        // A bookie's load report includes the names of its connected clients.
        let load = client.bookie_load(bookie).await.map_err(|why| {
            CommandError::Failed(format!(
                "cannot list the clients connected to bookie {bookie}: {why}; retry, or pass \
                 --force to skip this check"
            ))
        })?;
        without_grants.extend(load.clients.into_iter().filter(|name| !rules.has_grants(name)));
    }

    if without_grants.is_empty() {
        return Ok(());
    }
    let names = without_grants.into_iter().collect::<Vec<_>>().join(", ");
    Err(CommandError::Failed(format!(
        "connected clients have no grants and would lose access: {names}; run `inkfast access \
         grant`, or pass --force (a client counts as connected for up to 10 s after its exit)"
    )))
}

fn has_same_pattern(one: &Grant, other: &Grant) -> bool {
    one.pattern == other.pattern && one.is_namespace == other.is_namespace
}

/// Describes a client's effective permissions on `subject`, which is a log or a namespace.
fn describe_permissions(rules: &AccessRules, client: &str, subject: &Subject) -> String {
    if rules.is_blocked(client) {
        return format!("client {client} is blocked");
    }

    let allowed =
        names(Right::ALL.into_iter().filter(|right| rules.check(client, *right, subject).is_ok()));
    if allowed.is_empty() {
        format!("client {client} may do nothing with {subject}")
    } else {
        format!("client {client} may {} {subject}", allowed.join(", "))
    }
}

/// The ACLs. The field names are part of the JSON output.
#[derive(Serialize)]
struct AccessView {
    /// Whether access is denied by default.
    needs_grants: bool,
    clients: Vec<ClientView>,
}

#[derive(Serialize)]
struct ClientView {
    client: String,
    is_blocked: bool,
    grants: Vec<GrantView>,
}

#[derive(Serialize)]
struct GrantView {
    pattern: String,
    is_namespace: bool,
    rights: Vec<String>,
    #[serde(skip)]
    text: String,
}

impl AccessView {
    fn new(rules: &AccessRules) -> Self {
        let view_of_grant = |grant: &Grant| GrantView {
            pattern: grant.pattern.clone(),
            is_namespace: grant.is_namespace,
            rights: names(grant.rights()),
            text: grant.to_string(),
        };
        let clients = rules.clients().iter().map(|(client, access)| ClientView {
            client: client.clone(),
            is_blocked: access.is_blocked,
            grants: access.grants.iter().map(view_of_grant).collect(),
        });
        Self { needs_grants: rules.needs_grants(), clients: clients.collect() }
    }
}

impl fmt::Display for AccessView {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.needs_grants {
            formatter.write_str("access is denied by default")?;
        } else {
            formatter.write_str(OPEN_ACCESS)?;
        }

        let mut rows = Vec::new();
        for ClientView { client, is_blocked, grants } in &self.clients {
            if *is_blocked {
                rows.push([client.clone(), "blocked".to_owned()]);
            }
            for grant in grants {
                rows.push([client.clone(), grant.text.clone()]);
            }
        }
        if !rows.is_empty() {
            let numeric_columns = 0;
            write!(formatter, "\n\n{}", table(["CLIENT", "MAY"], numeric_columns, &rows))?;
        }
        Ok(())
    }
}
