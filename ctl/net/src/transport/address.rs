// SPDX-License-Identifier: GPL-2.0
//! The address of a peer.

use std::fmt;
use std::net::Ipv6Addr;
use std::net::SocketAddr;

use serde::Deserialize;
use serde::Serialize;

/// A host, by name or address, and the port of its agent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PeerAddress {
    /// Name or IP address, without brackets; prefixed with `user@` for ssh.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// The text is not a valid peer address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a host, host:port, [address]:port or user@host")]
pub struct ParsePeerError(String);

impl PeerAddress {
    /// Parses `host`, `host:port`, `address`, `[address]`, `[address]:port` or `user@host`. `port` is the default port.
    pub fn parse(text: &str, port: u16) -> Result<Self, ParsePeerError> {
        let error = || ParsePeerError(text.to_owned());
        if let Some((user, host)) = text.split_once('@') {
            // No port is allowed here: it belongs in ssh's own configuration.
            let is_name = |name: &str| {
                !name.starts_with('-')
                    && !name.contains('@')
                    && Self::parse(name, port).is_ok_and(|own| own.host == name)
            };
            let whole = Self {
                host: text.to_owned(),
                port,
            };
            return (is_name(user) && is_name(host))
                .then_some(whole)
                .ok_or_else(error);
        }
        let (host, port) = if text.parse::<Ipv6Addr>().is_ok() {
            (text, port)
        } else if let Some(rest) = text.strip_prefix('[') {
            let (host, rest) = rest.split_once(']').ok_or_else(error)?;
            match rest.strip_prefix(':') {
                Some(number) => (host, number.parse().map_err(|_| error())?),
                None if rest.is_empty() => (host, port),
                None => return Err(error()),
            }
        } else if let Some((host, number)) = text.split_once(':') {
            (host, number.parse().map_err(|_| error())?)
        } else {
            (text, port)
        };
        let is_plain = host
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%'));
        if host.is_empty() || !is_plain || port == 0 {
            return Err(error());
        }
        Ok(Self {
            host: host.to_owned(),
            port,
        })
    }

    /// Returns whether the peer is reached over ssh.
    pub fn is_by_ssh(&self) -> bool {
        self.host.contains('@')
    }
}

impl From<SocketAddr> for PeerAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_by_ssh() {
            f.write_str(&self.host)
        } else if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The default TCP port of agents.
pub const DEFAULT_PORT: u16 = 7788;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_gets_nothing_but_a_user_and_a_host() {
        for text in ["root@node2", "a.b@fd77::2"] {
            let peer = PeerAddress::parse(text, 1).expect("a peer");
            assert!(peer.is_by_ssh() && peer.to_string() == text);
        }
        for text in ["@b", "a@", "a@b@c", "-oX@b", "a@-b", "a;id@b", "a@b:22"] {
            assert_eq!(
                PeerAddress::parse(text, 1),
                Err(ParsePeerError(text.into()))
            );
        }
    }

    #[test]
    fn every_form_is_understood() {
        for (text, host, port) in [
            ("b", "b", 7788),
            ("b.example:99", "b.example", 99),
            ("10.0.0.2", "10.0.0.2", 7788),
            ("10.0.0.2:1", "10.0.0.2", 1),
            ("fe80::1", "fe80::1", 7788),
            ("[fe80::1]", "fe80::1", 7788),
            ("[fe80::1]:5", "fe80::1", 5),
        ] {
            let address = PeerAddress::parse(text, 7788).expect(text);
            assert_eq!((address.host.as_str(), address.port), (host, port));
            assert_eq!(PeerAddress::parse(&address.to_string(), 1), Ok(address));
        }
        for wrong in [
            "", ":1", "b:", "b:0", "b:x", "b:70000", "[::1", "[::1]x", "a b", "a/b",
        ] {
            assert_eq!(
                PeerAddress::parse(wrong, 7788),
                Err(ParsePeerError(wrong.into()))
            );
        }
    }
}
