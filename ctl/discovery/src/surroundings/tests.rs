// SPDX-License-Identifier: GPL-2.0
//! Descriptions and comparisons, of hosts that are built in temporary directories.

use super::*;
use crate::dpkg::is_older;
use crate::processes::Process;
use crate::tests::web_server;
use crate::tests::Fixture;
use pmig_host::surroundings::Peer;
use pmig_host::surroundings::Server;
use pmig_host::workload::DataItem;
use pmig_host::workload::Member;
use pmig_runtime::systemd::manager::Properties;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

const APP: &str = "app.service";

fn script(host: &Fixture, path: &str, text: &str) {
    host.write(path, &format!("#!/bin/sh\n{text}\n"));
    fs::set_permissions(host.place(path), fs::Permissions::from_mode(0o755)).expect("a mode");
}

/// Starts a unit of the administrator that runs a script.
fn application(host: &mut Fixture, text: &str) -> References {
    script(host, "/opt/app/run", text);
    let settings = [
        ("FragmentPath", "/etc/systemd/system/app.service"),
        ("ExecStart", "/opt/app/run"),
    ];
    host.start(APP, &[0], &settings);
    host.discover(APP).references
}

fn with_data(name: &str, path: &str) -> Workload {
    let item = DataItem {
        path: path.into(),
        ..DataItem::default()
    };
    Workload {
        name: name.into(),
        items: vec![item],
        ..Workload::default()
    }
}

fn messages(found: impl IntoIterator<Item = Found>, code: &str) -> Vec<String> {
    let message = |found: Found| {
        assert_eq!(found.obstacle.code, code);
        found.message
    };
    found.into_iter().map(message).collect()
}

fn outward<'a>(workload: &'a Workload, source: &'a Surroundings) -> Comparison<'a> {
    Comparison {
        workload,
        source,
        former: None,
    }
}

fn server(name: &str, lineage: Option<&str>) -> Option<Server> {
    Some(Server {
        name: name.into(),
        lineage: lineage.map(Into::into),
        ..Server::default()
    })
}

fn peer(server: Option<Server>) -> Peer {
    Peer {
        endpoint: Endpoint::Tcp(6379),
        server,
    }
}

#[test]
#[ignore = "needs root"]
fn a_port_that_a_script_names_on_localhost_is_a_peer() -> io::Result<()> {
    let (listener, other) = (
        TcpListener::bind("127.0.0.1:0")?,
        TcpListener::bind("127.0.0.1:0")?,
    );
    let (port, other) = (listener.local_addr()?.port(), other.local_addr()?.port());
    for (text, is_peer) in [
        (format!("connect((\"127.0.0.1\", {port}))"), true),
        (format!("curl http://[::1]:{port}/"), true),
        (format!("DB_PORT={port}"), true),
        (
            format!("curl db.example.com:{port} # localhost:{other}"),
            false,
        ),
    ] {
        let mut host = Fixture::new();
        let wanted = application(&mut host, &text).peers;
        let (host, inhabitants) = (host.host(), Inhabitants::default());
        let sockets = Sockets::read(&host)?;
        let peers = sockets.peers(&host, &wanted, &sockets.of(&[])?, &inhabitants)?;
        let served = peers.iter().filter(|peer| peer.server.is_some());
        assert_eq!(
            Vec::from_iter(served.map(|peer| peer.endpoint.clone())),
            Vec::from_iter(is_peer.then_some(Endpoint::Tcp(port))),
            "{text}"
        );
        let own = sockets.of(&[std::process::id()])?;
        assert_eq!(sockets.peers(&host, &wanted, &own, &inhabitants)?, []);
    }
    Ok(())
}

#[test]
fn a_peer_must_be_the_same_one_or_move_along() {
    let (mut workload, source) = (Workload::default(), Surroundings::default());
    let refusal = |workload: &Workload, there, here: Option<Server>| {
        let found = peers::difference(outward(workload, &source), &peer(there), here.as_ref());
        messages(found, "local-peer").concat()
    };
    let (redis, moved) = (server("redis", None), server("redis", Some("1")));
    assert!(refusal(&workload, redis.clone(), redis.clone()).ends_with(
        "localhost:6379 (redis listens there on the source, and its own redis on the destination)"
    ));
    assert!(refusal(&workload, redis.clone(), None).contains("nothing on the destination"));
    assert!(refusal(&workload, None, redis.clone()).contains("nothing listens"));
    assert_eq!(refusal(&workload, None, None), "");
    assert_eq!(refusal(&workload, moved.clone(), moved), "");
    workload.group.push(Member {
        name: "redis".into(),
        ..Member::default()
    });
    assert_eq!(refusal(&workload, redis, None), "");
}

#[test]
fn only_an_unchanged_home_takes_a_workload_back_unasked() {
    let described = |surroundings: Surroundings| Workload {
        surroundings: Some(Box::new(Surroundings {
            home: "a".into(),
            ..surroundings
        })),
        ..with_data(APP, "/srv/app")
    };
    let job = Dependent {
        unit: "cron.service".into(),
        description: "a backup".into(),
    };
    let visitor = described(Surroundings {
        jobs: vec![job],
        ..Surroundings::default()
    });
    let redis = server("redis", None);
    let left = [described(Surroundings {
        peers: vec![peer(redis.clone())],
        ..Surroundings::default()
    })];
    let at = |name| Comparison::new(&visitor, &left, name).expect("surroundings");
    assert_eq!(at("a").dependents(), []);
    assert_eq!(messages(at("c").dependents(), "scheduled-job").len(), 1);
    let is_refused = |name, here: Option<&Server>| {
        peers::difference(at(name), &peer(redis.clone()), here).is_some()
    };
    assert!(!is_refused("a", redis.as_ref()) && is_refused("a", None));
    assert!(is_refused("c", redis.as_ref()));
    let new = Peer {
        endpoint: Endpoint::Tcp(5432),
        server: server("database", None),
    };
    assert!(peers::difference(at("a"), &new, None).is_some());
    let undescribed = [with_data(APP, "/srv/app")];
    let visited = Comparison::new(&visitor, &undescribed, "c").expect("surroundings");
    assert_eq!(visited.dependents().len(), 1);
}

#[test]
#[ignore = "needs root"]
fn data_does_not_arrive_where_another_service_would_serve_it() -> io::Result<()> {
    let fixture = web_server();
    fixture.write("/etc/web/site", "root /var/www/html;\nalias /srv/future;");
    let (host, process) = (fixture.host(), Process::default());
    let fragment = "/usr/lib/systemd/system/web.service";
    let web = Service {
        unit: "web.service",
        properties: Properties::from([("FragmentPath".into(), fragment.into())]),
        processes: vec![&process],
    };
    let catalog = Catalog::load(&host)?;
    for (path, used) in [
        ("/var/www", Some("/var/www/html")),
        ("/srv/future/shop", Some("/srv/future")),
        ("/var/www/uploads", None),
    ] {
        let item = with_data(APP, path).items.remove(0);
        let found = neighbours::exposed(&host, &catalog, &web, &[&item])?;
        let objects = Vec::from_iter(found.iter().map(|found| found.object.clone()));
        let expected = used.map(|used| format!("{path} (web.service uses {used})"));
        assert_eq!(objects, Vec::from_iter(expected));
        messages(found, "data-exposed");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_missing_account_is_refused_with_the_command_that_creates_it() -> io::Result<()> {
    let host = web_server();
    host.write("/etc/passwd", "pmig-worker:x:987654:987654::/srv/a b:/bin/sh\npmig-other:x:987655:1::/:/bin/sh\ndaemon:x:1:1::/:/bin/sh\n");
    host.write(
        "/etc/group",
        "pmig-worker:x:987654:\ndaemon:x:1:pmig-worker\n",
    );
    host.write(
        "/etc/web/web.conf",
        "user=pmig-worker\nuser daemon;\n; user=pmig-other",
    );
    let found = accounts::compare(&host.discover("web.service").references.accounts)?;
    assert!(messages(found, "account-missing").concat().ends_with(
        "pmig-worker (`groupadd --gid 987654 pmig-worker && useradd --uid 987654 --gid pmig-worker --groups daemon \
         --home-dir '/srv/a b' --shell /bin/sh pmig-worker`)"
    ));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn the_programs_of_a_script_must_be_installed() -> io::Result<()> {
    let (mut source, destination) = (Fixture::new(), Fixture::new());
    source.install("sqlite3", "", "/usr/bin/sqlite3");
    source.install("gawk", "", "/usr/bin/awk");
    source.install("time", "", "/usr/bin/time");
    source.install(
        "python3-yaml",
        "",
        "/usr/lib/python3/dist-packages/yaml/__init__.py",
    );
    source.create(0, "/usr/local/bin/notify /usr/lib/locale/de_DE.utf8/");
    destination.install("mawk", "", "/usr/bin/awk");
    let text = "time=$(sqlite3 db .dump | awk 1) # time\nLANG=de_DE.UTF-8 python3 -c 'import yaml'; notify";
    let software = application(&mut source, text).software;
    assert_eq!(software::compare(&source.host(), &[], &software)?, []);
    let found = software::compare(&destination.host(), &[], &software)?;
    let found = messages(found, "software-missing");
    assert!(
        found[0].ends_with("`apt install locales-all python3-yaml sqlite3`)"),
        "{found:?}"
    );
    assert!(found[1].contains("/usr/local/bin/notify"), "{found:?}");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_daemon_needs_its_modules_and_no_older_package() -> io::Result<()> {
    let files = "/usr/lib/systemd/system/db.service /usr/sbin/db /usr/lib/db/ /usr/lib/db/core.so";
    let (mut source, older, newer) = (Fixture::new(), Fixture::new(), Fixture::new());
    source.install("db", "Version: 1.10-1\nRecommends: pv, absent", files);
    source.install("db-gis", "", "/usr/lib/db/ /usr/lib/db/gis.so");
    source.install("pv", "", "/usr/bin/pv");
    source.install("codec", "", "/usr/lib/codecs/x.so");
    source.install("libicu72", "", "/usr/lib/x86_64-linux-gnu/libicu.so.72");
    let process = source.start("db.service", &[0], &[]);
    process.program = Some("/usr/sbin/db".into());
    process.mapped = [
        "/usr/lib/codecs/x.so",
        "/usr/lib/x86_64-linux-gnu/libicu.so.72",
    ]
    .map(Into::into)
    .into();
    older.install("db", "Version: 1.9-1", files);
    newer.install("db", "Version: 1.10-1+deb13u1", files);
    let software = source.discover("db.service").references.software;
    for (host, expected) in [(older, "codec db db-gis pv"), (newer, "codec db-gis pv")] {
        assert_eq!(
            software::compare(&host.host(), &[], &software)?[0].object,
            expected
        );
    }
    Ok(())
}

#[test]
fn versions_are_ordered_as_by_dpkg() {
    let ascending = [
        "1.0~rc1",
        "1.0",
        "1.0-1~bpo1",
        "1.0-1",
        "1.0-1+b1",
        "1.0a",
        "1.0+x",
        "1.9",
        "1.10",
        "1:0.1",
    ];
    for pair in ascending.windows(2) {
        assert!(
            is_older(pair[0], pair[1]) && !is_older(pair[1], pair[0]),
            "{pair:?}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn the_administrators_jobs_that_name_a_workload_or_its_data_are_found() -> io::Result<()> {
    let host = Fixture::new();
    host.install("db", "Conffiles:\n /etc/cron.d/db 0123", "/etc/cron.d/db");
    for name in ["db", "backup", "backup.dpkg-old"] {
        host.write(
            &format!("/etc/cron.d/{name}"),
            "0 3 * * * root tar cf /b.tar /var/lib/db",
        );
    }
    host.write(
        "/etc/cron.d/other",
        "# /var/lib/db\n0 3 * * * root du /var/lib /var/lib/dbus",
    );
    host.write(
        "/var/spool/cron/crontabs/root",
        "@daily systemctl reload db",
    );
    script(&host, "/usr/local/bin/save", "cp /var/lib/db/*.rdb /b");
    host.create(
        0,
        "/etc/systemd/system/save.timer /etc/systemd/system/stopped.timer",
    );
    let query = |unit: Option<&str>, _: &str| {
        Ok(Properties::from_iter(
            match unit {
                Some("save.timer") => &[("ActiveState", "active"), ("Unit", "save.service")][..],
                Some("save.service") => &[("ExecStart", "/usr/local/bin/save")],
                _ => &[("ActiveState", "inactive"), ("Unit", "save.service")],
            }
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string())),
        ))
    };
    let (host, workload) = (host.host(), with_data("db.service", "/var/lib/db"));
    let found = jobs::using(&host, &jobs::all(&host, query)?, &workload)?;
    assert_eq!(
        Vec::from_iter(found.iter().map(|job| &job.description)),
        [
            "/etc/cron.d/backup (it names /var/lib/db)",
            "/var/spool/cron/crontabs/root (it names db.service)",
            "save.timer (it names /var/lib/db)"
        ]
    );
    Ok(())
}

#[test]
fn a_mail_server_stays_with_the_services_that_send_mail() -> io::Result<()> {
    let declarations = declarations::load(&Fixture::new().host())?;
    let mut workload = with_data("postfix.service", "/var/spool/postfix");
    let running = ["cron.service", "ssh.service"].map(Into::into).into();
    let source = Surroundings {
        clients: jobs::local_clients(&declarations, &workload, &running, &[]),
        ..Surroundings::default()
    };
    let found = messages(outward(&workload, &source).dependents(), "local-clients");
    assert!(
        matches!(&found[..], [text] if text.contains("sendmail") && text.contains("cron.service"))
    );
    workload.group.push(Member {
        name: "cron.service".into(),
        ..Member::default()
    });
    assert_eq!(outward(&workload, &source).dependents(), []);
    Ok(())
}
