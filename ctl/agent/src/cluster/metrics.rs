// SPDX-License-Identifier: GPL-2.0
//! Serves `/metrics` for Prometheus. Clients are not authenticated, so one thread takes them in turn, with a deadline: they
//! cannot use up the agent's threads or file descriptors.

use std::fmt::Write as _;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::TcpListener;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use pmig_cluster::offer::State;
use pmig_net::transport::bind;
use pmig_net::transport::tcp::wait_readable;

use crate::agent::Agent;
use crate::api::Away;
use crate::away;
use pmig_proto::Forwarding;

/// How often the configuration is read.
const INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_LIMIT: Duration = Duration::from_secs(2);

pub(super) fn serve(agent: &Agent) {
    let (mut address, mut listener, mut is_logged) = (None, None::<TcpListener>, false);
    while !agent.is_ended() {
        let wanted = agent
            .options
            .config
            .read()
            .map_or(address, |config| config.metrics);
        if wanted != address {
            (address, listener, is_logged) = (wanted, None, false);
        }
        if let Some(address) = address.filter(|_| listener.is_none()) {
            match bind::tcp(address).and_then(|new| new.set_nonblocking(true).map(|()| new)) {
                Ok(new) => listener = Some(new),
                Err(error) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::warn!(%address, %error, "cannot serve metrics; will retry")
                }
                Err(_) => {}
            }
        }
        match &listener {
            Some(own) if wait_readable(own.as_fd(), INTERVAL).unwrap_or(false) => {
                if let Err(error) = own.accept().and_then(|(client, _)| answer(agent, client)) {
                    tracing::debug!(%error, "a request for metrics failed");
                }
            }
            Some(_) => {}
            None => thread::sleep(INTERVAL),
        }
    }
}

fn answer(agent: &Agent, mut client: TcpStream) -> io::Result<()> {
    let (begin, mut buffer, mut length) = (Instant::now(), [0; 8192], 0);
    let (status, body) = loop {
        // This fails once no time is left.
        client.set_read_timeout(Some(REQUEST_LIMIT.saturating_sub(begin.elapsed())))?;
        let count = client.read(&mut buffer[length..])?;
        length += count;
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut request = httparse::Request::new(&mut headers);
        let parsed = request
            .parse(&buffer[..length])
            .map(|status| status.is_complete());
        match (
            parsed,
            request.method,
            request.path.and_then(|path| path.split('?').next()),
        ) {
            (Ok(false), ..) if count > 0 => {}
            (Ok(true), Some("GET"), Some("/metrics")) => break ("200 OK", exposition(agent)?),
            (Ok(true), ..) => break ("404 Not Found", "GET /metrics\n".to_owned()),
            _ => break ("400 Bad Request", String::new()),
        }
    };
    client.set_write_timeout(Some(REQUEST_LIMIT))?;
    let headers = format!(
        "Content-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\nConnection: close",
        body.len()
    );
    client.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())
}

fn exposition(agent: &Agent) -> io::Result<String> {
    let (nodes, host) = (
        agent.cluster.known().unwrap_or_default(),
        agent.cluster.name(),
    );
    let down = nodes
        .iter()
        .filter(|node| node.offer.state == State::Down)
        .count();
    let guests = agent
        .cluster
        .residents
        .all()
        .iter()
        .filter(|one| one.info.home != host)
        .count();
    let mut gauges = vec![
        (
            "migrations_active",
            "Migrations under way.",
            agent.registry.list().len() as f64,
        ),
        (
            "migrations_in_doubt",
            "Migrations whose outcome is unknown.",
            agent.doubts.list().len() as f64,
        ),
        (
            "guests",
            "Process trees that were started on another host.",
            guests as f64,
        ),
        (
            "nodes_up",
            "Live members of the cluster.",
            (nodes.len() - down) as f64,
        ),
        (
            "nodes_down",
            "Members that have left or failed in the last hour.",
            down as f64,
        ),
    ];
    if let Some(offer) = nodes
        .iter()
        .find(|node| node.is_local)
        .map(|node| &node.offer)
    {
        gauges.extend([
            (
                "ready",
                "Whether this host takes processes.",
                f64::from(offer.state == State::Ready),
            ),
            (
                "load",
                "Runnable threads, with reservations.",
                offer.load.into(),
            ),
            (
                "available_bytes",
                "Available memory, less reservations.",
                offer.available_bytes as f64,
            ),
        ]);
    }
    let mut text = agent.options.history.metrics()?;
    for (name, help, value) in gauges {
        write!(
            text,
            "# HELP pmig_{name} {help}\n# TYPE pmig_{name} gauge\npmig_{name} {value}\n"
        )
        .map_err(io::Error::other)?;
    }
    match away::list(agent) {
        Ok(all) => text += &away_gauges(&all),
        Err(error) => tracing::warn!(%error, "the metrics lack what is away"),
    }
    Ok(text)
}

/// Returns the gauges of the services and containers that have left this host.
fn away_gauges(all: &[Away]) -> String {
    let header = |name, help| format!("# HELP pmig_{name} {help}\n# TYPE pmig_{name} gauge\n");
    let mut away = header("workload_away", "A workload that has left this host.");
    let mut forwarded = header(
        "workload_forwarded",
        "Whether its new clients reach its host.",
    );
    // Users' jobs are not named to anybody who asks.
    for workload in all.iter().filter(|workload| workload.pid.is_none()) {
        let [name, host] = [&workload.name, &workload.host]
            .map(|value| value.replace('\\', r"\\").replace('"', "\\\""));
        let labels = format!("workload=\"{name}\",host=\"{host}\"");
        away += &format!("pmig_workload_away{{{labels}}} 1\n");
        if workload.forwarding != Forwarding::None {
            let works = u8::from(workload.forwarding == Forwarding::Works);
            forwarded += &format!("pmig_workload_forwarded{{{labels}}} {works}\n");
        }
    }
    away + &forwarded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_name_what_is_away() {
        let away = |name: &str, pid, forwarding| Away {
            name: name.into(),
            pid,
            host: "b".into(),
            is_recallable: true,
            forwarding,
        };
        let text = away_gauges(&[
            away(r"a\x2db.service", None, Forwarding::Works),
            away("db.service", None, Forwarding::Broken("down".into())),
            away("make", Some(7), Forwarding::None),
        ]);
        assert_eq!(
            Vec::from_iter(text.lines().filter(|line| !line.starts_with('#'))),
            [
                r#"pmig_workload_away{workload="a\\x2db.service",host="b"} 1"#,
                r#"pmig_workload_away{workload="db.service",host="b"} 1"#,
                r#"pmig_workload_forwarded{workload="a\\x2db.service",host="b"} 1"#,
                r#"pmig_workload_forwarded{workload="db.service",host="b"} 0"#,
            ]
        );
    }
}
