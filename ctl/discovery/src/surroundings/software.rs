// SPDX-License-Identifier: GPL-2.0
//! Finds the programs, modules and locales that a service uses, and refuses those that the destination lacks.
//!
//! dpkg sees to it that a host has what its packages depend on, so that is not listed.

use crate::dpkg::is_older;
use crate::dpkg::Status;
use crate::host::existing;
use crate::host::Host;
use crate::layout::is_in_program_directory;
use crate::layout::name_of;
use crate::mentions::commands_in;
use crate::mentions::word_pairs_in;
use crate::service::Catalog;
use crate::service::Service;
use crate::surroundings::texts::Texts;
use memchr::memmem;
use pmig_core::obstacle::destination::PACKAGE_MISSING;
use pmig_core::obstacle::surroundings::SOFTWARE_MISSING;
use pmig_host::found::Found;
use pmig_host::surroundings::Software;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;
use std::path::PathBuf;

const LOCAL_PATH: [&str; 2] = ["/usr/local/sbin", "/usr/local/bin"];
const PATH: [&str; 2] = ["/usr/sbin", "/usr/bin"];
const PYTHON_MODULES: &str = "/usr/lib/python3/dist-packages";
const LOCALES: &str = "/usr/lib/locale";
/// The names in a locale archive precede its data.
const ARCHIVE_HEAD_BYTES: u64 = 1 << 18;

/// Returns whether `file` is where the dynamic linker looks, such as `/usr/lib/x86_64-linux-gnu`.
fn is_shared_library(file: &Path) -> bool {
    let directory = file.parent().map_or("", name_of);
    ["lib", "lib64"].contains(&directory) && !is_in_program_directory(file.parent().unwrap_or(file))
        || directory.contains("-linux-")
}

/// Returns the files that it names, runs, imports or maps. They need not exist.
fn files(service: &Service<'_>, is_packaged: bool, texts: &Texts) -> BTreeSet<PathBuf> {
    let mut files = texts.paths.clone();
    files.retain(|path| {
        ["/usr", "/bin", "/sbin"]
            .iter()
            .any(|top| path.starts_with(top))
    });
    for script in &texts.scripts {
        for word in commands_in(script) {
            files.extend(PATH.map(|directory| Path::new(directory).join(word)));
        }
        for (_, name) in word_pairs_in(script).filter(|(key, _)| ["import", "from"].contains(key)) {
            let module = Path::new(PYTHON_MODULES).join(name.split('.').next().unwrap_or(name));
            files.extend([module.with_extension("py"), module.join("__init__.py")]);
        }
    }
    let mapped = service.processes.iter().flat_map(|process| &process.mapped);
    // Each host chooses its own name services and PAM modules.
    let is_hosts = |file: &Path| {
        ["libnss_", "pam_"]
            .iter()
            .any(|s| name_of(file).starts_with(s))
    };
    let is_dependency = |file: &Path| is_packaged && is_shared_library(file);
    files.extend(
        mapped
            .filter(|file| !is_hosts(file) && !is_dependency(file))
            .cloned(),
    );
    files
}

/// Returns the packages that put modules beside those of `family`, such as an extension of a database.
fn modules<'a>(catalog: &'a Catalog, family: &'a BTreeSet<String>) -> BTreeSet<&'a str> {
    let files = family
        .iter()
        .flat_map(|package| catalog.lists.files(package));
    let directories = files
        .filter(|file| file.ends_with(".so") && !file.starts_with("/usr/lib/python3"))
        .filter_map(|file| Path::new(file).parent())
        .filter(|directory| is_in_program_directory(directory));
    let directories = BTreeSet::from_iter(directories).into_iter();
    directories
        .flat_map(|directory| catalog.lists.owners(directory))
        .collect()
}

/// Returns the name that glibc stores for what may be a locale, such as `de_DE.utf8` for `de_DE.UTF-8`.
fn locale(word: &str) -> Option<String> {
    let (name, codeset) = word.split_once('.')?;
    let (language, territory) = name.split_once('_')?;
    let is_locale = (2..=3).contains(&language.len())
        && territory.len() == 2
        && territory.bytes().all(|letter| letter.is_ascii_uppercase());
    is_locale.then(|| format!("{name}.{}", codeset.replace('-', "").to_ascii_lowercase()))
}

fn has_locale(host: &Host, name: &str) -> io::Result<bool> {
    let (archive, mut head) = (Path::new(LOCALES).join("locale-archive"), Vec::new());
    if let Some(file) = existing(File::open(host.reach(&archive)), &archive)? {
        file.take(ARCHIVE_HEAD_BYTES).read_to_end(&mut head)?;
    }
    Ok(
        memmem::find(&head, format!("{name}\0").as_bytes()).is_some()
            || host.lstat(&Path::new(LOCALES).join(name))?.is_some(),
    )
}

/// Returns whether packages have all the programs that `service` runs now.
pub(super) fn is_packaged(catalog: &Catalog, service: &Service<'_>) -> bool {
    let mut programs = service.programs().into_iter();
    programs.all(|program| !catalog.lists.owners(program).is_empty())
}

/// Returns `former`, and what else the configuration and scripts of a service have named since, as `current` tells. The rest of that
/// follows from what the other host has installed.
pub(super) fn extended(former: &Software, current: &Software) -> Software {
    let mut all = former.clone();
    for (package, files) in current
        .packages
        .iter()
        .filter(|(_, files)| !files.is_empty())
    {
        if !former.packages.get(package).is_some_and(BTreeSet::is_empty) {
            let used = all.packages.entry(package.clone()).or_default();
            used.extend(files.iter().cloned());
        }
    }
    all.programs.extend(current.programs.iter().cloned());
    all.locales.extend(current.locales.iter().cloned());
    all
}

pub(super) fn of(
    host: &Host,
    catalog: &Catalog,
    service: &Service<'_>,
    family: &BTreeSet<String>,
    texts: &Texts,
) -> io::Result<Software> {
    let (Catalog { status, lists, .. }, mut software) = (catalog, Software::default());
    for file in files(service, is_packaged(catalog, service), texts) {
        let Some(target) = host.resolve(&file)?.filter(|own| own.metadata.is_file()) else {
            continue;
        };
        if let Some(owner) = lists.owners(&target.path).first() {
            let used = software.packages.entry((*owner).into()).or_default();
            used.extend(file.to_str().map(PathBuf::from));
        }
    }
    for word in BTreeSet::from_iter(texts.scripts.iter().flat_map(|text| commands_in(text))) {
        for program in LOCAL_PATH.map(|directory| Path::new(directory).join(word)) {
            // One that is named by its path is a part of its data.
            if !texts.paths.contains(&program) && host.resolve(&program)?.is_some() {
                software.programs.insert(program);
            }
        }
    }
    let recommended = family
        .iter()
        .flat_map(|package| status.recommended(package));
    for package in recommended.chain(modules(catalog, family)) {
        if !family.contains(package) && status.version(package).is_some() {
            software.packages.entry(package.into()).or_default();
        }
    }
    for package in family {
        let version = status.version(package).map(str::to_owned);
        software
            .versions
            .extend(version.map(|version| (package.clone(), version)));
    }
    let values = texts.all().flat_map(word_pairs_in);
    for name in BTreeSet::from_iter(values.filter_map(|(_, value)| locale(value))) {
        if has_locale(host, &name)? {
            software.locales.insert(name);
        }
    }
    Ok(software)
}

/// Like [`compare`], but returns nothing if this host has the packages `required`.
pub(super) fn compare_if_lacking(
    host: &Host,
    required: &[String],
    software: &Software,
) -> io::Result<Vec<Found>> {
    match Status::load(host)?.missing(required)[..] {
        [] => Ok(Vec::new()),
        ref missing => compare(host, missing, software),
    }
}

/// Refuses what this host lacks of `software`, and the packages that are known to be `missing`.
pub(super) fn compare(
    host: &Host,
    missing: &[String],
    software: &Software,
) -> io::Result<Vec<Found>> {
    let (mut found, mut causes) = (Vec::new(), Vec::new());
    if missing.is_empty() && *software == Software::default() {
        return Ok(found);
    }
    let (status, mut packages) = (Status::load(host)?, BTreeSet::from_iter(missing.to_vec()));
    for package in status.missing(&Vec::from_iter(software.packages.keys().cloned())) {
        let (files, mut lacked) = (&software.packages[&package], None);
        for file in files {
            lacked = lacked.or(host.resolve(file)?.is_none().then_some(file));
        }
        if files.is_empty() || lacked.is_some() {
            causes.extend(lacked.map(|file| format!("it uses {}", file.display())));
            packages.insert(package);
        }
    }
    for (package, theirs) in &software.versions {
        if let Some(own) = status.version(package).filter(|own| is_older(own, theirs)) {
            causes.push(format!(
                "{package} is {own} there and {theirs} on the source"
            ));
            packages.insert(package.clone());
        }
    }
    for name in &software.locales {
        if !has_locale(host, name)? {
            causes.push(format!("it uses the locale {name}"));
            packages.insert("locales-all".into());
        }
    }
    if !packages.is_empty() {
        // The names are a peer's, and get pasted into a shell.
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
        packages.retain(|name| name.chars().all(is_plain));
        let names = Vec::from_iter(packages).join(" ");
        causes.push(format!("`apt install {names}`"));
        let obstacle = match missing {
            [] => &SOFTWARE_MISSING,
            _ => &PACKAGE_MISSING,
        };
        let mut refusal = Found::new(obstacle, names);
        refusal.message += &format!(" ({})", causes.join("; "));
        found.push(refusal);
    }
    for program in &software.programs {
        if host.resolve(program)?.is_none() {
            let mut refusal = Found::new(&SOFTWARE_MISSING, program.display());
            refusal.message += " (no package has it: copy it there)";
            found.push(refusal);
        }
    }
    Ok(found)
}
