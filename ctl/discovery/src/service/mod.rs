// SPDX-License-Identifier: GPL-2.0
//! The rules by which a service claims paths.

pub(crate) mod configuration;
mod logins;
mod logs;
pub(crate) mod packages;
mod user;

use crate::claim::Claim;
use crate::claim::Sign;
use crate::declarations;
use crate::declarations::Declaration;
use crate::dpkg::Lists;
use crate::dpkg::Status;
use crate::host::Host;
use crate::host::Resolved;
use crate::host::LOGIN_UIDS;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::top;
use crate::layout::Class;
use crate::mentions::paths_in;
use crate::processes::Process;
use pmig_host::logs::Log;
use pmig_host::unit_name;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Properties;
use pmig_runtime::systemd::paths::DIRECTORIES;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// The properties that the rules read.
pub(crate) const PROPERTIES: &str = "FragmentPath,SourcePath,DropInPaths,MainPID,StateDirectory,CacheDirectory,\
    ConfigurationDirectory,ReadWritePaths,WorkingDirectory,RootDirectory,BindPaths,BindReadOnlyPaths,EnvironmentFiles,\
    Environment,LoadCredential,ExecStart,ExecStartPre,ExecStartPost,ExecReload,ExecStop,ExecStopPost,TriggeredBy,\
    LogsDirectory,Conditions,Asserts,ImportCredential,InactiveExitTimestamp";
/// Among the properties of a user's service: his home.
pub(crate) const HOME: &str = "Home";
const NOBODY: u32 = 65534;
/// Where accounts own directories, and how deep to look for them.
#[rustfmt::skip]
const SEARCHED: [(&str, u32); 10] = [
    ("/", 2), ("/mnt", 2), ("/opt", 2), ("/srv", 2), ("/var", 2), ("/var/cache", 1), ("/var/lib", 1), ("/var/local", 1),
    ("/var/opt", 2), ("/var/spool", 1),
];
/// What is read once for all services.
pub(crate) struct Catalog {
    pub(crate) status: Status,
    pub(crate) lists: Lists,
    pub(crate) declarations: Vec<Declaration>,
}

impl Catalog {
    pub(crate) fn load(host: &Host) -> io::Result<Self> {
        Ok(Self {
            status: Status::load(host)?,
            lists: Lists::load(host)?,
            declarations: declarations::load(host)?,
        })
    }

    fn declared_data(&self, unit: &str) -> BTreeSet<&PathBuf> {
        self.declarations
            .iter()
            .filter(|entry| entry.covers(unit))
            .flat_map(|entry| &entry.data)
            .collect()
    }
}

/// What the rules have found for a service.
pub(crate) struct Findings {
    pub(crate) claims: Vec<Claim>,
    /// The packages without which it cannot run.
    pub(crate) packages: Vec<String>,
    pub(crate) logs: Vec<Log>,
    /// Its own packages.
    pub(crate) family: BTreeSet<String>,
    /// The paths that its unit, configuration and scripts name.
    pub(crate) mentioned: BTreeSet<PathBuf>,
    /// The texts of its configuration files.
    pub(crate) settings: Vec<String>,
}

pub(crate) struct Service<'a> {
    pub(crate) unit: &'a str,
    pub(crate) properties: Properties,
    pub(crate) processes: Vec<&'a Process>,
}

impl Service<'_> {
    pub(crate) fn setting(&self, name: &str) -> &str {
        word(&self.properties, name)
    }

    /// Returns the name without instance and type.
    pub(crate) fn prefix(&self) -> &str {
        unit_name::local(self.unit)
            .trim_end_matches(".service")
            .split('@')
            .next()
            .unwrap_or(self.unit)
    }

    fn instance(&self) -> Option<&str> {
        let (_, instance) = unit_name::local(self.unit)
            .trim_end_matches(".service")
            .split_once('@')?;
        // `-` is the default instance.
        (instance != "-").then_some(instance)
    }

    /// Returns whether a package has its unit file or init script.
    pub(crate) fn has_packaged_unit(&self) -> bool {
        let fragment = self.setting("FragmentPath");
        ["/usr/lib/", "/lib/", "/run/systemd/generator"]
            .iter()
            .any(|directory| fragment.starts_with(directory))
    }

    pub(crate) fn programs(&self) -> BTreeSet<&PathBuf> {
        self.processes
            .iter()
            .flat_map(|process| &process.program)
            .collect()
    }

    /// Returns the names of its unit and its programs.
    pub(crate) fn names(&self) -> BTreeSet<&str> {
        let programs = self.programs().into_iter().map(|path| name_of(path));
        let names = programs.chain([self.prefix()]);
        names.filter(|name| !name.is_empty()).collect()
    }

    /// Returns whether one of its accounts owns `inode`, or root lets the primary group of one write it.
    fn owns(&self, inode: &Metadata) -> bool {
        let is_granted =
            inode.uid() == 0 && inode.mode() & 0o020 != 0 && !matches!(inode.gid(), 0 | NOBODY);
        let is_member = |process: &&Process| {
            process.gids.first() == Some(&inode.gid()) && self.runs_as(process.uid)
        };
        self.runs_as(inode.uid()) || (is_granted && self.processes.iter().any(is_member))
    }

    pub(crate) fn main_process(&self) -> Option<&Process> {
        let main = self
            .processes
            .iter()
            .find(|process| self.setting("MainPID").parse() == Ok(process.pid));
        main.or(self.processes.first()).copied()
    }

    /// Returns whether `uid` is an account of its own. A worker that acts for a person does not make it so.
    pub(crate) fn runs_as(&self, uid: u32) -> bool {
        match uid {
            0 | NOBODY => false,
            _ if LOGIN_UIDS.contains(&uid) || uid > NOBODY => {
                self.main_process().is_some_and(|main| main.uid == uid)
            }
            _ => self.processes.iter().any(|process| process.uid == uid),
        }
    }

    /// Returns whether the service of `other` is likely to claim the same paths.
    pub(crate) fn is_related(&self, other: &Process, catalog: &Catalog) -> bool {
        other.unit.as_deref().is_some_and(|unit| {
            self.runs_as(other.uid)
                || unit.trim_end_matches(".service").split('@').next() == Some(self.prefix())
                || !catalog
                    .declared_data(self.unit)
                    .is_disjoint(&catalog.declared_data(unit))
        })
    }

    /// Leaves out its logs, which take a search of dpkg's lists for each file in `/var/log`.
    pub(crate) fn claims(&self, host: &Host, catalog: &Catalog) -> io::Result<Findings> {
        self.search(host, catalog, |_| Ok(Vec::new()))
    }

    pub(crate) fn claims_and_logs(&self, host: &Host, catalog: &Catalog) -> io::Result<Findings> {
        self.search(host, catalog, |search| search.logs())
    }

    fn search(
        &self,
        host: &Host,
        catalog: &Catalog,
        logs: fn(&Search<'_>) -> io::Result<Vec<Log>>,
    ) -> io::Result<Findings> {
        let mut search = Search {
            host,
            catalog,
            service: self,
            family: BTreeSet::new(),
            claims: Vec::new(),
            scanned: BTreeSet::new(),
            settings: Vec::new(),
            mentioned: BTreeSet::new(),
            scripts: BTreeSet::new(),
            named_accounts: BTreeSet::new(),
        };
        let packages = search.packages()?;
        search.user_directories()?;
        search.unit()?;
        search.open_files()?;
        search.accounts()?;
        search.logins()?;
        let mut logs = logs(&search)?;
        search.confine_to_user(&mut logs)?;
        Ok(Findings {
            logs,
            claims: search.claims,
            packages,
            family: search.family.into_iter().map(Into::into).collect(),
            mentioned: search.mentioned,
            settings: search.settings,
        })
    }
}

struct Search<'a> {
    host: &'a Host,
    catalog: &'a Catalog,
    service: &'a Service<'a>,
    family: BTreeSet<&'a str>,
    claims: Vec<Claim>,
    scanned: BTreeSet<PathBuf>,
    settings: Vec<String>,
    mentioned: BTreeSet<PathBuf>,
    scripts: BTreeSet<PathBuf>,
    named_accounts: BTreeSet<String>,
}

impl<'a> Search<'a> {
    /// Returns a package that lists `path`, if none of the service's does.
    fn foreign_owner(&self, path: &Path) -> Option<&'a str> {
        let owners = self.catalog.lists.owners(path);
        owners
            .first()
            .copied()
            .filter(|_| !owners.iter().any(|owner| self.family.contains(owner)))
    }

    /// Claims `path` if it can be data, and returns what it leads to.
    fn claim(&mut self, path: &Path, sign: Sign, reason: &str) -> io::Result<Option<Resolved>> {
        let Some(target) = self.host.resolve(path)? else {
            self.claims.extend(Claim::remote(self.host, path)?);
            return Ok(None);
        };
        match self.service.classify(&target.path) {
            Class::Data => {}
            Class::Communal | Class::Temporary
                if matches!(sign, Sign::Named | Sign::Declared)
                    && !self.host.children(&target.path)?.is_empty() => {}
            _ => return Ok(None),
        }
        let sign = if sign < Sign::Written && is_configuration(&target.path) {
            Sign::Read
        } else {
            sign
        };
        self.claims.extend(Claim::links(&target));
        self.claims.push(Claim::new(&target.path, sign, reason));
        Ok(Some(target))
    }

    /// Claims a directory that all instances of a template have in common, or the instance's part if it has one.
    fn claim_common(&mut self, path: &Path, sign: Sign, reason: &str) -> io::Result<()> {
        if self.service.classify(path) == Class::Parent {
            return Ok(());
        }
        let mut parts = Vec::new();
        let is_named_for = |path: &Path, instance: &str| {
            let words = |text: &str| format!("-{}-", text.replace(['/', '.', '_', '@'], "-"));
            words(&path.to_string_lossy()).contains(&words(instance))
        };
        let instance = self
            .service
            .instance()
            .filter(|instance| !is_named_for(path, instance));
        if let Some(instance) = instance {
            let unescaped = path.join(instance.replace('-', "/").trim_start_matches('/'));
            parts.extend(self.host.lstat(&unescaped)?.map(|_| unescaped));
            if parts.is_empty() {
                parts = self.host.children(path)?;
                // A data file is replaced by a rename, so it cannot move without its directory.
                parts.retain(|child| {
                    is_named_for(child, instance)
                        && (is_configuration(path) || self.host.reach(child).is_dir())
                });
            }
        }
        let is_undivided = parts.is_empty();
        if is_undivided {
            parts.push(path.into());
        }
        for part in parts {
            let Some(target) = self.claim(&part, sign, reason)? else {
                continue;
            };
            if sign == Sign::Read || is_configuration(&part) {
                self.scan(&target.path)?;
            } else if is_undivided
                && instance.is_some()
                && self.service.runs_as(target.metadata.uid())
            {
                self.doubt_last(format!(
                    "all instances of {}@.service use it",
                    self.service.prefix()
                ));
            }
        }
        Ok(())
    }

    fn doubt_last(&mut self, doubt: String) {
        if let Some(claim) = self.claims.last_mut() {
            claim.item.doubt = Some(doubt);
        }
    }

    /// Claims a program that no package brings: in `/opt` and `/usr/local`, with its installation directory.
    fn program(&mut self, path: &Path) -> io::Result<()> {
        if let Some(top) = top(path).filter(|_| self.catalog.lists.owners(path).is_empty()) {
            let is_installed = path.starts_with("/opt") || path.starts_with("/usr/local");
            self.claim(
                if is_installed { top } else { path },
                Sign::Read,
                "its program",
            )?;
        }
        Ok(())
    }

    /// Claims its unit files, what they name, and what is declared for it.
    fn unit(&mut self) -> io::Result<()> {
        let (service, catalog) = (self.service, self.catalog);
        let words = |setting| service.setting(setting).split_whitespace();
        // Drop-ins in service.d apply to all services of the host.
        let drop_ins = words("DropInPaths").filter(|path| {
            !name_of(Path::new(path)).contains("pmig") && !path.contains("/service.d/")
        });
        let triggers: Vec<String> = words("TriggeredBy")
            .map(unit_name::local)
            .filter_map(|name| {
                let (stem, kind) = name.rsplit_once('.')?;
                let template = stem.split_inclusive('@').next()?;
                Some([
                    name.to_owned(),
                    format!("{name}.d"),
                    format!("{template}.{kind}"),
                ])
            })
            .flatten()
            .collect();
        let units = match service.home() {
            Some(home) => home.join(".config/systemd/user"),
            None => "/etc/systemd/system".into(),
        };
        for file in words("FragmentPath")
            .chain(words("SourcePath"))
            .chain(triggers.iter().map(String::as_str))
            .chain(drop_ins)
        {
            self.claim(&units.join(file), Sign::Read, "its unit")?;
        }
        // With `DynamicUser=`, these are symlinks into `private`.
        for (setting, of_system, in_home) in DIRECTORIES {
            let base = service
                .home()
                .map_or(of_system.into(), |home| home.join(in_home));
            for name in words(setting) {
                self.claim_common(&base.join(name), Sign::Declared, &format!("{setting}="))?;
            }
        }
        for (setting, sign) in [
            ("ReadWritePaths", Sign::Declared),
            ("RootDirectory", Sign::Declared),
            ("WorkingDirectory", Sign::Named),
            ("EnvironmentFiles", Sign::Read),
        ] {
            for path in paths_in(service.setting(setting)) {
                self.claim_common(
                    &path,
                    sign,
                    &format!("{}=", setting.replace("Files", "File")),
                )?;
            }
        }
        for (setting, sign) in [
            ("BindPaths", Sign::Declared),
            ("BindReadOnlyPaths", Sign::Read),
        ] {
            // Each entry reads `("source", "destination", …)`.
            for source in service.setting(setting).split('"').skip(1).step_by(4) {
                self.claim(Path::new(source), sign, &format!("{setting}="))?;
            }
        }
        for declaration in catalog
            .declarations
            .iter()
            .filter(|entry| entry.covers(service.unit))
        {
            for path in &declaration.data {
                self.claim(path, Sign::Declared, "declared as its data")?;
            }
            for path in &declaration.configuration {
                self.claim_common(path, Sign::Read, "its configuration")?;
            }
        }
        // Each entry of `LoadCredential` reads `("ID", "source")`.
        let loaded = service
            .setting("LoadCredential")
            .split('"')
            .skip(3)
            .step_by(4);
        let patterns = Vec::from_iter(loaded.chain(words("ImportCredential")));
        if !patterns.is_empty() {
            for path in self.host.children(Path::new("/etc/credstore"))? {
                let name = name_of(&path);
                let matches = |pattern: &&str| {
                    pattern
                        .strip_suffix('*')
                        .map_or(name == *pattern, |start| name.starts_with(start))
                };
                if patterns.iter().any(matches) {
                    self.claim(&path, Sign::Read, "its credential")?;
                }
            }
        }
        // A daemon that is packaged without its configuration starts only once that exists.
        for path in ["Conditions", "Asserts"]
            .into_iter()
            .flat_map(|setting| paths_in(service.setting(setting)))
        {
            if is_configuration(&path) {
                self.mention(&path, "a condition of its unit")?;
            }
        }
        let commands = PROPERTIES
            .split(',')
            .filter(|setting| setting.starts_with("Exec"));
        for setting in commands.chain(["Environment", "LoadCredential"]) {
            let (text, reason) = (service.setting(setting), format!("named in {setting}="));
            for path in paths_in(text) {
                self.mention(&path, &reason)?;
                self.scan_script(&path)?;
            }
            self.mention_relative(text, None, &reason)?;
        }
        Ok(())
    }

    fn open_files(&mut self) -> io::Result<()> {
        let processes = &self.service.processes;
        for program in self.service.programs() {
            self.program(program)?;
        }
        let mut directories = BTreeSet::new();
        for file in processes.iter().flat_map(|process| &process.written) {
            match file.parent() {
                Some(parent) if directories.contains(parent) => {}
                Some(parent) if self.service.classify(parent) == Class::Data => {
                    // A FIFO may be another service's.
                    if self.host.resolve(file)?.is_some() {
                        directories.insert(parent);
                        self.claim(parent, Sign::Written, "it writes files there")?;
                    }
                }
                _ => _ = self.claim(file, Sign::Written, "it writes this file")?,
            }
        }
        if let Some(cwd) = self
            .service
            .main_process()
            .and_then(|main| main.cwd.as_ref())
        {
            self.claim(cwd, Sign::Named, "its working directory")?;
        }
        Ok(())
    }

    fn accounts(&mut self) -> io::Result<()> {
        let (host, service) = (self.host, self.service);
        for account in host
            .accounts
            .iter()
            .filter(|account| service.runs_as(account.uid))
        {
            // A person's home has more in it than the directory that the service is known to use.
            let is_narrowed = LOGIN_UIDS.contains(&account.uid)
                && self
                    .claims
                    .iter()
                    .any(|claim| claim.item.path.starts_with(&account.home));
            if account.home.is_absolute() && !is_narrowed {
                self.claim_common(
                    &account.home,
                    Sign::Account,
                    &format!("the home of {}", account.name),
                )?;
            }
        }
        // Ownership cannot tell the instances of a template apart.
        if service.instance().is_none()
            && service
                .processes
                .iter()
                .any(|process| service.runs_as(process.uid) && !LOGIN_UIDS.contains(&process.uid))
        {
            for (directory, depth) in SEARCHED {
                if let Some(directory) = host.resolve(Path::new(directory))? {
                    self.owned(&directory.path, depth)?;
                }
            }
        }
        Ok(())
    }

    fn owned(&mut self, directory: &Path, depth: u32) -> io::Result<()> {
        for path in self.host.children(directory)? {
            if classify(&path) != Class::Data || self.host.is_foreign_mount(&path)? {
                continue;
            }
            let Some(metadata) = self.host.lstat(&path)?.filter(|metadata| metadata.is_dir())
            else {
                continue;
            };
            if self.service.owns(&metadata) {
                let owner = self.foreign_owner(&path);
                // Web servers share an account, but not their directories.
                if owner.is_some_and(|package| self.catalog.lists.is_daemon(package)) {
                    continue;
                }
                let known = self.claims.len();
                self.claim_common(&path, Sign::Account, "its account owns it")?;
                if let Some(package) = owner.filter(|_| self.claims.len() > known) {
                    self.doubt_last(format!("it belongs to the package {package}"));
                }
            } else if depth > 1 && metadata.uid() == 0 {
                self.owned(&path, depth - 1)?;
            }
        }
        Ok(())
    }
}
