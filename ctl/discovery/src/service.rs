// SPDX-License-Identifier: GPL-2.0
//! The rules by which a service claims paths.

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
use crate::layout::is_shared_content;
use crate::layout::name_of;
use crate::layout::top;
use crate::layout::Class;
use crate::mentions::paths_in;
use crate::processes::Process;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Properties;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// The properties that the rules read.
pub(crate) const PROPERTIES: &str = "FragmentPath,SourcePath,DropInPaths,MainPID,StateDirectory,CacheDirectory,\
    ConfigurationDirectory,ReadWritePaths,WorkingDirectory,RootDirectory,BindPaths,BindReadOnlyPaths,EnvironmentFiles,\
    Environment,LoadCredential,ExecStart,ExecStartPre,ExecStartPost,ExecReload,ExecStop,ExecStopPost,TriggeredBy";
const NOBODY: u32 = 65534;
/// Where accounts own directories, and how deep to look for them.
#[rustfmt::skip]
const SEARCHED: [(&str, u32); 10] = [
    ("/", 2), ("/mnt", 2), ("/opt", 2), ("/srv", 2), ("/var", 2), ("/var/cache", 1), ("/var/lib", 1), ("/var/local", 1),
    ("/var/opt", 2), ("/var/spool", 1),
];
/// Larger files are tables or programs, and are not searched for paths.
const MAX_CONFIGURATION_BYTES: u64 = 1 << 20;
/// Endings of configuration files outside `/etc`.
const CONFIGURATION: [&str; 10] = [
    ".cf",
    ".cfg",
    ".cnf",
    ".conf",
    ".env",
    ".ini",
    ".properties",
    ".toml",
    ".yaml",
    ".yml",
];
/// Endings of files and directories that are not in effect, unless a symlink leads there.
#[rustfmt::skip]
const INACTIVE: [&str; 11] = [
    "-available", "~", ".bak", ".dpkg-dist", ".dpkg-old", ".example", ".orig", ".proto", ".sample", ".ucf-dist", ".ucf-old",
];

/// What is read once for all services.
pub(crate) struct Catalog {
    status: Status,
    lists: Lists,
    declarations: Vec<Declaration>,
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

pub(crate) struct Service<'a> {
    pub(crate) unit: &'a str,
    pub(crate) properties: Properties,
    pub(crate) processes: Vec<&'a Process>,
}

/// Returns the letters that a name begins with: `php` of `php8.4-fpm`.
fn stem(name: &str) -> &str {
    name.split(|letter: char| !letter.is_ascii_alphabetic())
        .next()
        .unwrap_or(name)
}

impl Service<'_> {
    fn setting(&self, name: &str) -> &str {
        word(&self.properties, name)
    }

    /// Returns the name without instance and type.
    fn prefix(&self) -> &str {
        self.unit
            .trim_end_matches(".service")
            .split('@')
            .next()
            .unwrap_or(self.unit)
    }

    fn instance(&self) -> Option<&str> {
        let (_, instance) = self.unit.trim_end_matches(".service").split_once('@')?;
        // `-` is the default instance.
        (instance != "-").then_some(instance)
    }

    fn programs(&self) -> BTreeSet<&PathBuf> {
        self.processes
            .iter()
            .flat_map(|process| &process.program)
            .collect()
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

    fn main_process(&self) -> Option<&Process> {
        let main = self
            .processes
            .iter()
            .find(|process| self.setting("MainPID").parse() == Ok(process.pid));
        main.or(self.processes.first()).copied()
    }

    /// Returns whether `uid` is an account of its own. A worker that acts for a person does not make it so.
    fn runs_as(&self, uid: u32) -> bool {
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

    /// Returns its claims, and the packages that it needs.
    pub(crate) fn claims(
        &self,
        host: &Host,
        catalog: &Catalog,
    ) -> io::Result<(Vec<Claim>, Vec<String>)> {
        let mut search = Search {
            host,
            catalog,
            service: self,
            family: BTreeSet::new(),
            claims: Vec::new(),
            scanned: BTreeSet::new(),
            mentioned: BTreeSet::new(),
        };
        let packages = search.packages()?;
        search.unit()?;
        search.open_files()?;
        search.accounts()?;
        Ok((search.claims, packages))
    }
}

struct Search<'a> {
    host: &'a Host,
    catalog: &'a Catalog,
    service: &'a Service<'a>,
    family: BTreeSet<&'a str>,
    claims: Vec<Claim>,
    scanned: BTreeSet<PathBuf>,
    mentioned: BTreeSet<PathBuf>,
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
            return Ok(None);
        };
        match classify(&target.path) {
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
        if classify(path) == Class::Parent {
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

    /// Claims what the configuration at `path` names.
    fn scan(&mut self, path: &Path) -> io::Result<()> {
        if !self.scanned.insert(path.into()) || self.host.is_foreign_mount(path)? {
            return Ok(());
        }
        let Some(metadata) = self.host.lstat(path)? else {
            return Ok(());
        };
        if metadata.is_symlink() {
            self.mention(path, &format!("the target of {}", path.display()))?;
        } else if metadata.is_dir() {
            for child in self.host.children(path)? {
                let name = name_of(&child);
                if !name.starts_with('.') && !INACTIVE.iter().any(|ending| name.ends_with(ending)) {
                    self.scan(&child)?;
                }
            }
        } else if metadata.is_file() && metadata.len() <= MAX_CONFIGURATION_BYTES {
            let text = self.host.text(path)?;
            if !text.starts_with("#!") && !text.contains('\0') {
                for named in paths_in(&text) {
                    self.mention(&named, &format!("named in {}", path.display()))?;
                }
            }
        }
        Ok(())
    }

    /// Claims a path that the configuration or a command line names.
    fn mention(&mut self, path: &Path, reason: &str) -> io::Result<()> {
        if !self.mentioned.insert(path.into()) {
            return Ok(());
        }
        if classify(path) == Class::Host {
            return self.unpackaged_content(path, reason);
        }
        let target = self.host.resolve(path)?;
        // A file that it has yet to write, or that it replaces, needs its directory.
        let may_be_file = target
            .as_ref()
            .map_or(!name_of(path).contains([' ', '\t']), |target| {
                target.metadata.is_file()
            });
        if let Some(parent) = path
            .parent()
            .filter(|_| may_be_file && !is_configuration(path))
        {
            if self
                .host
                .resolve(parent)?
                .is_some_and(|parent| self.service.owns(&parent.metadata))
            {
                self.claim_common(parent, Sign::Named, reason)?;
            }
        }
        let Some(target) = target.filter(|target| classify(&target.path) != Class::Host) else {
            return Ok(());
        };
        let is_file = target.metadata.is_file();
        let is_claimed = self
            .claims
            .iter()
            .any(|claim| target.path.starts_with(&claim.item.path));
        if is_file && target.metadata.mode() & 0o111 != 0 && !is_claimed {
            self.program(path)?;
        }
        let is_setting = is_configuration(&target.path)
            || (is_file
                && CONFIGURATION
                    .iter()
                    .any(|ending| name_of(path).ends_with(ending)));
        let sign = if is_setting || (is_file && target.metadata.mode() & 0o111 != 0) {
            Sign::Read
        } else {
            Sign::Named
        };
        // A packaged service's configuration may name that of the host, such as /etc/mime.types.
        let is_foreign = is_setting
            && !is_claimed
            && !self.family.is_empty()
            && self.foreign_owner(&target.path).is_some();
        if is_foreign || self.claim(path, sign, reason)?.is_none() {
            return Ok(());
        }
        let uid = target.metadata.uid();
        if is_setting {
            self.scan(&target.path)?;
        } else if !is_claimed && (1..LOGIN_UIDS.start).contains(&uid) && !self.service.runs_as(uid)
        {
            self.doubt_last(format!("it belongs to another system account, UID {uid}"));
        }
        Ok(())
    }

    /// Claims a directory in `/usr/share` to which files have been added.
    fn unpackaged_content(&mut self, path: &Path, reason: &str) -> io::Result<()> {
        let target = is_shared_content(path)
            .then(|| self.host.resolve(path))
            .transpose()?
            .flatten();
        let Some(target) = target.filter(|target| is_shared_content(&target.path)) else {
            return Ok(());
        };
        let lists = &self.catalog.lists;
        let owners = lists.owners(&target.path).into_iter();
        let packaged: BTreeSet<&str> = owners.flat_map(|package| lists.files(package)).collect();
        let mut children = self.host.children(&target.path)?.into_iter();
        if let Some(added) = children.find(|child| !packaged.contains(&*child.to_string_lossy())) {
            self.claims
                .push(Claim::new(&target.path, Sign::Read, reason));
            self.doubt_last(format!("no package has {}", added.display()));
        }
        Ok(())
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

    /// Claims what its packages have in `/etc` and `/var`, and returns those that it needs.
    fn packages(&mut self) -> io::Result<Vec<String>> {
        let (service, Catalog { status, lists, .. }) = (self.service, self.catalog);
        let fragment = Path::new(service.setting("FragmentPath"));
        // A unit in /etc may override the packaged one, and a generator may have made it from an init script.
        let vendor = Path::new("/usr/lib/systemd/system").join(name_of(fragment));
        let files = [fragment, &vendor, Path::new(service.setting("SourcePath"))];
        let mut owners = files
            .into_iter()
            .filter(|file| file.is_absolute())
            .map(|file| lists.owners(file));
        let mut seeds = owners.find(|owners| !owners.is_empty()).unwrap_or_default();
        let program = service
            .main_process()
            .and_then(|main| main.program.as_deref());
        let of_program = program.map(|path| lists.owners(path)).unwrap_or_default();
        let mut needed: BTreeSet<&str> = seeds.iter().chain(&of_program).copied().collect();
        // The main process may be a wrapper.
        for path in service.programs() {
            needed.extend(lists.owners(path));
        }
        let mut has_own_files = false;
        for path in paths_in(service.setting("ExecStart")) {
            match self.host.resolve(&path)? {
                Some(target) if classify(&target.path) == Class::Data => has_own_files = true,
                Some(target) if target.metadata.is_file() => {
                    needed.extend(lists.owners(&target.path))
                }
                _ => {}
            }
        }
        let is_packaged = !seeds.is_empty();
        if is_packaged {
            // An interpreter is needed, but its files are not the service's.
            seeds.extend(
                of_program
                    .iter()
                    .filter(|package| stem(package) == stem(service.unit)),
            );
        } else if !has_own_files && program.is_some_and(|path| path.starts_with("/usr/sbin")) {
            // A packaged daemon under a unit of the administrator reads its default configuration.
            seeds = of_program;
        }
        self.family = status.family(seeds);

        let mut names = self.family.clone();
        names.extend(
            self.family
                .iter()
                .filter_map(|package| status.source(package)),
        );
        names.insert(service.prefix());
        let mut paths = BTreeSet::new();
        for package in &self.family {
            for file in lists
                .files(package)
                .filter(|file| file.starts_with("/etc/") || file.starts_with("/var/"))
            {
                let path = Path::new(file);
                if path
                    .parent()
                    .is_some_and(|parent| classify(parent) == Class::Parent)
                    && !file.starts_with("/etc/init.d/")
                    && classify(path) == Class::Data
                {
                    paths.insert(path);
                }
            }
        }
        let mut chosen = BTreeSet::new();
        for path in paths {
            // Packages also put files into each other's directories, such as /etc/logrotate.d.
            let name = stem(name_of(path));
            let is_namesake = name.len() > 2 && names.iter().any(|own| own.contains(name));
            let is_own = match is_configuration(path) {
                true if path.parent() == Some(Path::new("/etc")) => {
                    is_namesake || self.host.reach(path).is_file()
                }
                true => path.starts_with("/etc/default") || path.starts_with("/etc/pam.d"),
                false => {
                    is_namesake
                        || lists
                            .owners(path)
                            .iter()
                            .all(|owner| self.family.contains(owner))
                }
            };
            if is_own {
                chosen.insert(path.to_owned());
            }
        }
        // Maintainer scripts and administrators create these, so no list has them.
        for name in names {
            let directories = [
                "/etc",
                "/etc/default",
                "/etc/sysconfig",
                "/usr/local/etc",
                "/var/lib",
                "/var/cache",
                "/var/spool",
            ];
            let paths = directories.map(|directory| Path::new(directory).join(name));
            for path in paths
                .into_iter()
                .chain([format!("/etc/{name}.conf").into()])
            {
                if !chosen.contains(&path)
                    && self.host.lstat(&path)?.is_some()
                    && self.foreign_owner(&path).is_none()
                {
                    chosen.insert(path);
                }
            }
        }
        // Data comes first, so that it is known when the configuration names it.
        for path in chosen.iter().rev() {
            if is_configuration(path) {
                self.claim_common(path, Sign::Read, "its configuration")?;
            } else if is_packaged {
                self.claim_common(path, Sign::Package, "its package's directory")?;
            } else if name_of(path) == service.prefix() {
                self.claim_common(path, Sign::Named, "named after the service")?;
            }
        }
        Ok(needed.into_iter().map(Into::into).collect())
    }

    /// Claims its unit files, what they name, and what is declared for it.
    fn unit(&mut self) -> io::Result<()> {
        let (service, catalog) = (self.service, self.catalog);
        let words = |setting| service.setting(setting).split_whitespace();
        // Drop-ins in service.d apply to all services of the host.
        let drop_ins = words("DropInPaths").filter(|path| {
            !name_of(Path::new(path)).contains("pmig") && !path.contains("/service.d/")
        });
        for file in words("FragmentPath")
            .chain(words("SourcePath"))
            .chain(words("TriggeredBy"))
            .chain(drop_ins)
        {
            self.claim(
                &Path::new("/etc/systemd/system").join(file),
                Sign::Read,
                "its unit",
            )?;
        }
        // With `DynamicUser=`, these are symlinks into `private`.
        for (setting, base) in [
            ("StateDirectory", "/var/lib"),
            ("CacheDirectory", "/var/cache"),
            ("ConfigurationDirectory", "/etc"),
        ] {
            for name in words(setting) {
                self.claim_common(
                    &Path::new(base).join(name),
                    Sign::Declared,
                    &format!("{setting}="),
                )?;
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
        let commands = PROPERTIES
            .split(',')
            .filter(|setting| setting.starts_with("Exec"));
        for setting in commands.chain(["Environment", "LoadCredential"]) {
            for path in paths_in(service.setting(setting)) {
                self.mention(&path, &format!("named in {setting}="))?;
            }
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
                Some(parent) if classify(parent) == Class::Data => {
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
                let known = self.claims.len();
                self.claim_common(&path, Sign::Account, "its account owns it")?;
                if let Some(package) = self
                    .foreign_owner(&path)
                    .filter(|_| self.claims.len() > known)
                {
                    self.doubt_last(format!("it belongs to the package {package}"));
                }
            } else if depth > 1 && metadata.uid() == 0 {
                self.owned(&path, depth - 1)?;
            }
        }
        Ok(())
    }
}
