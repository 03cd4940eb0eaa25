// SPDX-License-Identifier: GPL-2.0
//! The configuration file; `packaging/pmig.toml` documents each key. It is read on every use, so changes need no agent
//! restart.

pub mod cluster;
mod data;
pub(crate) mod mistakes;

use bytesize::ByteSize;
use pmig_discovery::Overrides;
use pmig_host::view;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ParseTargetError;
use pmig_proto::Target;
use serde::Deserialize;
use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

/// The default path of the configuration file.
pub const DEFAULT_PATH: &str = "/etc/pmig/pmig.toml";
/// The wildcard for any host or user.
const ANY: &str = "*";

/// The parsed configuration.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The other hosts: the default for `pmigctl nodes` and `pmigctl drain --to`.
    pub nodes: Vec<String>,
    addresses: HashMap<AddressOwner, Vec<IpAddr>>,
    #[serde(rename = "copy-dirs")]
    copy_dirs: data::PathTable,
    #[serde(rename = "leave-dirs")]
    leave_dirs: data::PathTable,
    users: Option<HashMap<String, Vec<String>>>,
    peers: HashMap<String, PeerPolicy>,
    #[serde(deserialize_with = "cluster::labels")]
    pub(crate) labels: Vec<String>,
    pub(crate) metrics: Option<SocketAddr>,
    pub(crate) balance: cluster::Balance,
    pub(crate) owner: Option<cluster::Owner>,
    #[serde(rename = "keep-set-aside")]
    retention: Retention,
    /// Whether processes that leave may use CPU numbers which they have not seen.
    #[serde(rename = "all-cpus")]
    pub(crate) all_cpus: bool,
}

/// How long directories stay set aside.
#[derive(Debug, Deserialize)]
struct Retention(#[serde(deserialize_with = "cluster::time")] Duration);

impl Default for Retention {
    fn default() -> Self {
        Self(Duration::from_secs(7 * 24 * 60 * 60))
    }
}

/// A key of `[addresses]`: the target that the addresses move with, in command-line syntax.
#[derive(Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "String")]
struct AddressOwner(Target);

impl TryFrom<String> for AddressOwner {
    type Error = ParseTargetError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

/// Limits on migrations from one peer. `None` means unlimited.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct PeerPolicy {
    /// Accept only processes that one of these users could have started here.
    pub users: Option<Vec<String>>,
    /// Memory per migration.
    pub max_memory: Option<ByteSize>,
    /// Processes per migration.
    pub max_processes: Option<usize>,
    /// Threads per migration.
    pub max_threads: Option<usize>,
    /// Concurrent migrations.
    pub max_at_once: Option<usize>,
    /// Migrations started per minute.
    pub max_per_minute: Option<usize>,
}

impl Config {
    /// Returns how long directories stay set aside.
    pub fn retention(&self) -> Duration {
        self.retention.0
    }

    /// Returns each target with the IP addresses that move with it.
    pub fn addresses(&self) -> impl Iterator<Item = (&Target, &[IpAddr])> {
        self.addresses
            .iter()
            .map(|(AddressOwner(who), all)| (who, all.as_slice()))
    }

    /// Returns what is added to the data of the service or container `name`, and excluded from it.
    pub(crate) fn data(&self, name: &str) -> Overrides {
        Overrides {
            added: self.copy_dirs.of(name),
            excluded: self.leave_dirs.of(name),
            ..Overrides::default()
        }
    }

    /// Returns whether an unprivileged `user` in `groups` may migrate processes to `host`.
    pub fn lets(&self, user: &str, groups: &[&str], host: &str) -> bool {
        let Some(users) = &self.users else {
            return true;
        };
        let is_meant = |name: &str| match name.strip_prefix('@') {
            Some(group) => groups.contains(&group),
            None => name == user || name == ANY,
        };
        let own = users.iter().filter(|(name, _)| is_meant(name));
        let mut hosts = own.flat_map(|(_, hosts)| hosts);
        hosts.any(|one| one == host || one == ANY)
    }

    /// Like [`Self::peer`], without the rule for all nodes.
    pub(crate) fn named_peer(&self, name: &str) -> PeerPolicy {
        self.peers.get(name).cloned().unwrap_or_default()
    }

    /// Returns the nodes whose own tables in `[peers]` leave out a user. They are not chosen for that user's processes.
    pub(crate) fn restricted_from(&self, uid: u32) -> Vec<String> {
        let is_it = |name: &String| matches!(nix::unistd::User::from_name(name), Ok(Some(user)) if user.uid.as_raw() == uid);
        let all = self.peers.iter().filter(|(name, own)| {
            *name != ANY
                && own
                    .users
                    .as_ref()
                    .is_some_and(|users| !users.iter().any(is_it))
        });
        all.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the policy for the node `name`.
    pub fn peer(&self, name: &str) -> PeerPolicy {
        let found = self.peers.get(name).or(self.peers.get(ANY));
        found.cloned().unwrap_or_default()
    }
}

/// The location of the configuration file. The default is no file, which reads as an empty configuration.
#[derive(Clone, Debug, Default)]
pub struct ConfigFile(Option<PathBuf>);

impl ConfigFile {
    /// Refers to the file at `path`.
    pub fn new(path: &Path) -> Self {
        Self(Some(
            std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
        ))
    }

    /// Reads and parses the file. Only [`DEFAULT_PATH`] may be missing: an unreadable policy must not allow anything.
    pub fn read(&self) -> Result<Config, Failure> {
        let Some(path) = &self.0 else {
            return Ok(Config::default());
        };
        let wrong = |what| {
            Failure::new(
                FailureCode::BadConfig,
                format!("{}: {what}", path.display()),
            )
        };
        let bytes = match fs::read(view::on_host(path)) {
            Err(error)
                if error.kind() == ErrorKind::NotFound && path == Path::new(DEFAULT_PATH) =>
            {
                Vec::new()
            }
            bytes => bytes.map_err(|error| wrong(error.to_string()))?,
        };
        let text = std::str::from_utf8(&bytes).map_err(|error| {
            let line = mistakes::line_of(&bytes, error.valid_up_to());
            wrong(format!(
                "line {line} is not UTF-8: save the file in that encoding"
            ))
        })?;
        toml::from_str(text).map_err(|error| wrong(mistakes::describe(text, &error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Config, Failure> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, text).expect("written");
        ConfigFile::new(file.path()).read()
    }

    #[test]
    fn the_examples_of_the_package_mean_what_they_say() {
        let lines = include_str!("../../../../packaging/pmig.toml").lines();
        let lines = lines.filter(|line| !line.starts_with("# "));
        let lines: Vec<&str> = lines.map(|line| line.trim_start_matches('#')).collect();
        let config = read(&lines.join("\n")).expect("settings");
        assert_eq!(config.addresses().count(), 2);
        assert_eq!(
            config.data("nginx.service").added,
            [Path::new("/srv/uploads")]
        );
        assert_eq!(
            config.data("container:docker/web").excluded,
            [Path::new("/srv/cache")]
        );
        assert_eq!(config.data("web.service"), Overrides::default());
        assert!(config.lets("alice", &[], "node2") && !config.lets("alice", &[], "node3"));
        assert!(config.lets("bob", &["batch"], "node3") && !config.lets("batch", &[], "node3"));
        assert_eq!(config.peer("node2").max_memory, Some(ByteSize::gib(16)));
        assert_eq!(config.peer("laptop").max_memory, None);
    }

    #[test]
    fn every_key_of_a_workload_counts() {
        let text = "[copy-dirs]\n'a.service' = ['/a/']\n'unit:a.service' = ['/b']\n'container:lxc/a' = ['/c']";
        let config = read(text).expect("settings");
        assert_eq!(config.data("a.service").added, ["/a", "/b"].map(Path::new));
        assert_eq!(config.data("container:lxc/a").added, [Path::new("/c")]);
        assert_eq!(config.data("container:docker/a"), Overrides::default());
    }

    #[test]
    fn an_empty_table_of_users_lets_nobody() {
        let lets = |text| read(text).expect("settings").lets("alice", &[], "node2");
        assert!(lets("") && !lets("[users]"));
    }

    #[test]
    fn wrong_values_get_an_example() {
        for (text, expected) in [
            (
                "[peers.a]\nmax-memory = 'lots'",
                "expected a size; for example `max-memory = \"16 GiB\"`",
            ),
            (
                "[peers.a]\nmax-memory = 16 GiB",
                "`max-memory = \"16 GiB\"`",
            ),
            (
                "[peers.a]\nmax-threads = '5'",
                "expected a whole number; for example `max-threads = ",
            ),
            (
                "[peers.a]\nusers = 'bob'",
                "expected a list of users; for example `users = [",
            ),
            (
                "[copy-dirs]\n'a.service' = ['~/a']",
                "not an absolute path; for example",
            ),
            (
                "[copy-dirs]\n'a.service' = '/a'",
                "expected a list of absolute paths",
            ),
            ("[copy-dir]", "`copy-dirs`"),
            ("[leave-dirs]\na.service = []", "in quotes; for example"),
            ("[leave-dirs]\n'a.service' = ['/a/*']", "wildcard"),
            ("[leave-dirs]\n'a.service' = ['/a/..']", "contains `..`"),
            ("nodes =\u{a0}['a']", "no-break spaces"),
            ("[peers.a.example]", "`[peers.\"node2.example.org\"]`"),
            ("nodes = [\n  node2,\n]", "for example `nodes = [\"node2\""),
            (
                "[users]\nnodes = 'a'",
                "expected a list of hosts; for example `\"@batch\" = ",
            ),
            (
                "[addresses]\nweb.service = []",
                "for example `\"redis-server.service\" = ",
            ),
        ] {
            let failure = read(text).expect_err(text);
            assert!(failure.message.contains(expected), "{failure}");
        }
    }

    #[test]
    fn mistakes_are_found_with_their_line() {
        for text in [
            "\nnode = []",
            "[peers.a]\nmax-memory = 'much'",
            "[addresses]\nredis = []",
        ] {
            let failure = read(text).expect_err(text);
            assert!(failure.message.contains("line 2"), "{failure}");
        }
        assert!(ConfigFile::new(Path::new("/no/such/file")).read().is_err());
    }
}
