// SPDX-License-Identifier: GPL-2.0
//! The trust directory of `node1`, which has the CA. `node2` has joined and was revoked.

use crate::golden;
use pmig_net::trust;
use pmig_net::trust::authority::Authority;
use pmig_net::trust::invitation::Invitation;
use pmig_net::trust::Trust;
use serde_json::json;
use std::fs;
use std::time::Duration;

/// Returns the token of the stored invitation.
pub(crate) fn token() -> String {
    golden::text("invitation.txt").trim().to_owned()
}

#[test]
fn it_is_read() {
    let directory = golden::copy("trust");
    let trust = Trust::new(directory.path());
    assert_eq!(trust.name().expect("a name"), "node1");
    let members = Authority::open(&trust).and_then(|ca| ca.members());
    let members = members.expect("members").into_iter();
    let members: Vec<_> = members
        .map(|one| (one.name, one.revoked.is_some()))
        .collect();
    assert_eq!(members, [("node1".into(), false), ("node2".into(), true)]);

    // A node without the CRL accepts it only with a valid signature.
    let crl = fs::read(golden::path("trust/revoked.crl")).expect("read");
    assert_eq!(trust.revoked().expect("read"), crl);
    fs::remove_file(directory.path().join("revoked.crl")).expect("removed");
    trust.learn(&crl).expect("accepted");
    assert_eq!(trust.revoked().expect("read"), crl);
}

#[test]
fn its_invitation_admits_a_node_and_its_lists_keep_their_keys() {
    let directory = golden::copy("trust");
    let ca = Trust::new(directory.path());
    let new = tempfile::tempdir().expect("a directory");
    let node = Trust::new(new.path());
    let invitation = token().parse().expect("a token");
    trust::join::join(&node, &invitation, "node3", |request| {
        ca.admit(request, None)
    })
    .expect("joined");
    for name in ["authority.pem", "node.key", "node.pem", "revoked.crl"] {
        assert!(new.path().join(name).exists(), "{name}");
    }
    Invitation::new(&ca, Duration::from_secs(60)).expect("an invitation");
    for name in ["members.json", "invitations.json"] {
        let written = fs::read_to_string(directory.path().join(name)).expect("read");
        let mut written: Vec<serde_json::Value> = serde_json::from_str(&written).expect("a list");
        assert!(written.iter().all(|element| element["schema"] == 1));
        written.pop();
        let released = golden::json(&golden::text(&format!("trust/{name}")));
        golden::assert_covers(name, &json!(written), &released, &[]);
    }
}

#[test]
fn a_newer_schema_is_refused() {
    let directory = golden::copy("trust");
    let trust = Trust::new(directory.path());
    let newer = r#"[{"schema":2}]"#;
    let paths = ["members.json", "invitations.json"].map(|name| directory.path().join(name));
    for path in &paths {
        fs::write(path, newer).expect("written");
    }
    let errors = [
        Authority::open(&trust).and_then(|ca| ca.revoke("node1")),
        Invitation::new(&trust, Duration::from_secs(60)).map(drop),
    ];
    for (path, error) in paths.iter().zip(errors) {
        let error = error.expect_err("refused").to_string();
        assert!(error.contains("schema 2"), "{error}");
        assert!(error.contains(&path.display().to_string()), "{error}");
        assert_eq!(fs::read_to_string(path).expect("read"), newer);
    }
}
