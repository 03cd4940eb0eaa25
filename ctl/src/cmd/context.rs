// SPDX-License-Identifier: GPL-2.0
//! The global options, and what the subcommands build from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::DEFAULT_STATE_DIR;
use pmig_agent::config::ConfigFile;
use pmig_agent::host::machine::HostMachine;
use pmig_net::link::LinkOptions;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::ssh::Ssh;
use pmig_net::transport::ssh::SshTransport;
use pmig_net::transport::tcp::TcpTransport;
use pmig_net::transport::tls::TlsTransport;
use pmig_net::transport::Transport;
use pmig_net::trust::Trust;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::kernel::netlink::Netlink;

/// The global options, as the subcommands use them.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// Print one JSON document.
    pub(crate) json: bool,
    /// Socket of the local agent.
    pub(crate) socket: PathBuf,
    /// Directory of this node's TLS certificates.
    pub(crate) trust_dir: PathBuf,
    /// The configuration file.
    pub(crate) config: ConfigFile,
}

impl Context {
    /// Returns the local machine.
    pub(crate) fn machine(&self) -> HostMachine {
        HostMachine::new(Arc::new(Netlink), self.config.clone())
    }

    /// Returns the `named` hosts, or else the configured `nodes`. `port` is the default port.
    pub(crate) fn nodes(&self, named: &[String], port: u16) -> Result<Vec<PeerAddress>, Failure> {
        let all = match named {
            [] => self.config.read()?.nodes,
            named => named.to_vec(),
        };
        if all.is_empty() {
            let text = "no host is given, and the configuration file has no `nodes`";
            return Err(Failure::new(FailureCode::NoNodes, text));
        }
        let all: Result<_, _> = all
            .iter()
            .map(|one| PeerAddress::parse(one, port))
            .collect();
        all.map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))
    }

    /// Returns the transport to other hosts: TLS if this host is in a cluster, otherwise plain TCP.
    pub(crate) fn transport(&self) -> Arc<dyn Transport> {
        let tls = Trust::new(&self.trust_dir).exists();
        self.transport_with(tls, LinkOptions::default().silence)
    }

    pub(crate) fn transport_with(&self, tls: bool, peer_timeout: Duration) -> Arc<dyn Transport> {
        let trust = Arc::new(Trust::new(&self.trust_dir));
        let others: Arc<dyn Transport> = match tls {
            true => Arc::new(TlsTransport::new(trust).with_peer_timeout(peer_timeout)),
            false => Arc::new(TcpTransport),
        };
        Arc::new(SshTransport {
            ssh: self.ssh(),
            others,
        })
    }

    pub(crate) fn ssh(&self) -> Ssh {
        Ssh::of(&self.socket)
    }
}

/// Returns the agent's state directory, for subcommands without `--state-dir`.
pub(super) fn state_directory() -> PathBuf {
    std::env::var_os("PMIG_STATE_DIR").map_or(DEFAULT_STATE_DIR.into(), PathBuf::from)
}

/// Adds to the `failure` of [`Context::nodes`] why gossip has no hosts either.
pub(super) fn no_members(failure: Failure, why: &Failure) -> Failure {
    Failure {
        message: format!("{}; {}", failure.message, why.message),
        ..failure
    }
}
