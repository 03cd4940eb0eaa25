// SPDX-License-Identifier: GPL-2.0
//! Edits podman's checkpoint archive, an uncompressed tar file, for the destination.

use crate::container::json::text;
use crate::podman::pod::Pod;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io;
use std::io::BufReader;
use std::io::Read;
use std::path::Path;
use tar::Archive;
use tar::Builder;

/// The member with `/dev/shm`. It is missing if the container uses the host's.
pub(super) const SHARED_MEMORY: &str = "devshm-checkpoint.tar";
/// The member with the container's configuration, as JSON.
const CONFIG: &str = "config.dump";
/// The member with its OCI configuration.
const SPEC: &str = "spec.dump";
/// The directory with the contents of the volumes.
const VOLUMES: &str = "volumes";
/// The member that describes the container's pod, as JSON. podman ignores it.
const POD: &str = "pmig-pod.json";
/// How much is kept at most, nearly all of it the log. A user's podman may claim anything.
const MAX_SIZE: u64 = 1 << 30;

/// Returns the `archive` without `/dev/shm`, which may be large and is migrated with the processes, and without the restart
/// policy, so that the destination cannot restart the container during the migration.
pub(super) fn for_destination(archive: impl Read, pod: Option<&Pod>) -> io::Result<Vec<u8>> {
    let (mut builder, mut config) = (Builder::new(Vec::new()), None);
    for entry in Archive::new(archive).entries()? {
        let mut entry = entry?;
        let (mut header, path) = (entry.header().clone(), entry.path()?.into_owned());
        if path == Path::new(SHARED_MEMORY) || path.starts_with(VOLUMES) {
            continue;
        }
        if entry.size().saturating_add(builder.get_ref().len() as u64) > MAX_SIZE {
            return Err(io::Error::other(format!(
                "{} of podman's checkpoint archive is too large",
                path.display()
            )));
        }
        match path == Path::new(CONFIG) {
            true => {
                config = Some((
                    header,
                    serde_json::from_reader::<_, Value>(BufReader::new(entry))?,
                ))
            }
            false => builder.append_data(&mut header, path, &mut entry)?,
        }
    }
    let missing = || io::Error::other(format!("the checkpoint archive has no {CONFIG}"));
    let (mut header, mut config) = config.ok_or_else(missing)?;
    if let Some(config) = config.as_object_mut() {
        config.remove("restart_policy");
        config.remove("restart_retries");
    }
    let config = serde_json::to_vec(&config)?;
    header.set_size(config.len() as u64);
    builder.append_data(&mut header, CONFIG, config.as_slice())?;
    if let Some(pod) = pod.map(serde_json::to_vec).transpose()? {
        header.set_size(pod.len() as u64);
        builder.append_data(&mut header, POD, pod.as_slice())?;
    }
    builder.into_inner()
}

/// Returns the pod that [`for_destination`] has added.
pub(super) fn pod(archive: &[u8]) -> io::Result<Pod> {
    for entry in Archive::new(archive).entries()? {
        let entry = entry?;
        if entry.path()? == Path::new(POD) {
            return Ok(serde_json::from_reader(entry)?);
        }
    }
    Err(io::Error::other("the checkpoint archive describes no pod"))
}

/// Returns the `archive` with the `/dev/shm` of a pod, which is mounted on `source`.
///
/// An import removes the first mount on `/dev/shm`, and gives the container a tmpfs of its own unless there is another.
pub(super) fn with_shared_memory(archive: &[u8], source: &Path) -> io::Result<Vec<u8>> {
    with_spec(archive, |spec| {
        let missing = || io::Error::other("the container has no mount on /dev/shm");
        let mounts = spec
            .get_mut("mounts")
            .and_then(Value::as_array_mut)
            .ok_or_else(missing)?;
        let own = mounts
            .iter_mut()
            .find(|one| one["destination"] == "/dev/shm")
            .ok_or_else(missing)?;
        own["source"] = serde_json::to_value(source)?;
        let second = own.clone();
        mounts.push(second);
        Ok(())
    })
}

/// Returns the `archive` with its rlimits lowered to the `hard` ones, by their OCI names. podman has stored those of the session
/// that started the container, and a user's runtime fails on one that it cannot set.
pub(super) fn within_limits(archive: &[u8], hard: &BTreeMap<String, u64>) -> io::Result<Vec<u8>> {
    with_spec(archive, |spec| {
        let limits = spec
            .pointer_mut("/process/rlimits")
            .and_then(Value::as_array_mut);
        for limit in limits.into_iter().flatten() {
            let Some(most) = hard.get(text(limit, "/type")) else {
                continue;
            };
            for key in ["soft", "hard"] {
                if limit[key].as_u64() > Some(*most) {
                    limit[key] = (*most).into();
                }
            }
        }
        Ok(())
    })
}

/// Returns the `archive` after an `edit` of its OCI configuration.
fn with_spec(archive: &[u8], edit: impl Fn(&mut Value) -> io::Result<()>) -> io::Result<Vec<u8>> {
    let mut builder = Builder::new(Vec::new());
    for entry in Archive::new(archive).entries()? {
        let mut entry = entry?;
        let (mut header, path) = (entry.header().clone(), entry.path()?.into_owned());
        if path != Path::new(SPEC) {
            builder.append_data(&mut header, path, &mut entry)?;
            continue;
        }
        let mut spec: Value = serde_json::from_reader(entry)?;
        edit(&mut spec)?;
        let spec = serde_json::to_vec(&spec)?;
        header.set_size(spec.len() as u64);
        builder.append_data(&mut header, SPEC, spec.as_slice())?;
    }
    builder.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Seek;
    use tar::Header;

    fn edited(members: &[(&str, &str)]) -> io::Result<Vec<(String, String)>> {
        let mut builder = Builder::new(tempfile::tempfile()?);
        for (name, data) in members {
            let mut header = Header::new_gnu();
            header.set_size(data.len() as u64);
            builder.append_data(&mut header, name, data.as_bytes())?;
        }
        let mut file = builder.into_inner()?;
        file.rewind()?;
        let bytes = for_destination(file, None)?;
        let mut found = Vec::new();
        for entry in Archive::new(bytes.as_slice()).entries()? {
            let entry = entry?;
            let name = entry.path()?.display().to_string();
            found.push((name, io::read_to_string(entry)?));
        }
        Ok(found)
    }

    #[test]
    fn only_shared_memory_volumes_and_the_restart_policy_are_removed() {
        let long = "n".repeat(200);
        let config = r#"{"id":"a","restart_policy":"always","restart_retries":3}"#;
        let members = [
            ("spec.dump", "{}"),
            (CONFIG, config),
            (SHARED_MEMORY, "pages"),
            ("volumes/data.tar", "files"),
            (long.as_str(), "log"),
        ];
        let expected = [
            ("spec.dump", "{}"),
            (long.as_str(), "log"),
            (CONFIG, r#"{"id":"a"}"#),
        ];
        let expected = expected.map(|(name, data)| (name.to_owned(), data.to_owned()));
        assert_eq!(edited(&members).expect("an archive"), expected);
        let error = edited(&[("spec.dump", "{}")])
            .map(drop)
            .expect_err("refused");
        assert!(
            error.to_string().contains(&format!("has no {CONFIG}")),
            "{error}"
        );
    }

    #[test]
    fn rlimits_are_lowered_to_those_of_the_user() -> io::Result<()> {
        let spec = |files: u64, tasks: u64| {
            serde_json::json!({ "process": { "rlimits": [
            { "type": "RLIMIT_NOFILE", "soft": 1024, "hard": files },
            { "type": "RLIMIT_NPROC", "soft": tasks, "hard": tasks },
            { "type": "RLIMIT_CORE", "soft": 0, "hard": u64::MAX },
        ] } })
        };
        let (mut builder, mut header, old) = (
            Builder::new(Vec::new()),
            Header::new_gnu(),
            spec(1 << 20, u64::MAX).to_string(),
        );
        header.set_size(old.len() as u64);
        builder.append_data(&mut header, SPEC, old.as_bytes())?;
        let hard = [("RLIMIT_NOFILE".into(), 4096), ("RLIMIT_NPROC".into(), 70)].into();
        let new = within_limits(&builder.into_inner()?, &hard)?;
        let new: Value = serde_json::from_reader(
            Archive::new(&new[..])
                .entries()?
                .next()
                .expect("a member")?,
        )?;
        assert_eq!(new, spec(4096, 70));
        Ok(())
    }
}
