// SPDX-License-Identifier: GPL-2.0

//! A test: a name that reads as a promise, the cluster it needs, and what it does with it.

use std::fmt;
use std::time::Duration;

use anyhow::Result;

use crate::boot::NEWEST_KERNEL;
use crate::cluster::Cluster;
use crate::cluster::Mode;
use crate::cluster::Shape;

/// What a test does.
type Body = Box<dyn Fn(&Cluster) -> Result<()> + Send + Sync>;

/// Which runs a test belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Tier {
    /// Every run, within a budget. It fails if it cannot be tried.
    Merge,
    /// Every feature once, and the real programs. It fails if it cannot be tried.
    Full,
    /// Sweeps, endurance and scale.
    Thorough,
}

/// A build product that `scripts/test` makes only if a selected test needs it, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// An optimized `pmigctl`, for tests that count instructions or depend on its speed.
    Optimized,
    /// Another kernel than that of `scripts/setup`, with its module.
    Kernel,
    /// The Debian packages, in /pmig/packages.
    Packages,
    /// The programs and the module of the previous release, in /pmig/previous.
    PreviousRelease,
    /// The module as DKMS builds it, and firmware for Secure Boot, in /pmig/dkms.
    Dkms,
    /// The root file system of `scripts/lib/census.sh`.
    CensusGuest,
    /// That of `scripts/lib/site.sh`.
    SiteGuest,
    /// Packages of the guests' release that they lack, unpacked in /pmig/extras/stable.
    ExtraPackages,
    /// Docker, containerd and runc of Debian unstable, unpacked in /pmig/extras/docker.
    NewestDocker,
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Optimized => f.write_str("optimized"),
            Self::Packages => f.write_str("packages"),
            Self::PreviousRelease => f.write_str("previous-release"),
            Self::Dkms => f.write_str("dkms"),
            Self::CensusGuest => f.write_str("census-guest"),
            Self::SiteGuest => f.write_str("site-guest"),
            Self::ExtraPackages => f.write_str("extra-packages"),
            Self::NewestDocker => f.write_str("newest-docker"),
            Self::Kernel => f.write_str("kernel"),
        }
    }
}

/// A test that has not been run yet.
pub struct Case {
    pub(crate) name: String,
    pub(crate) shape: Shape,
    pub(crate) timeout: Duration,
    pub(crate) fresh: bool,
    pub(crate) spoils: bool,
    pub(crate) unclean: bool,
    pub(crate) tier: Tier,
    pub(crate) shares_agents: bool,
    /// Why the kernels of its guests cannot run it.
    pub(crate) unsupported: Option<String>,
    needs: Vec<Need>,
    pub(crate) body: Body,
}

impl Case {
    /// A test on two equal guests that takes a minute and a half at most.
    ///
    /// It gets guests that others may have used, with no process left, /shared and /tmp empty, the network whole and
    /// the module not loaded. It need not tidy up. Afterwards the kernel log of every guest must be clean.
    pub fn new(
        name: impl Into<String>,
        body: impl Fn(&Cluster) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            name: name.into(),
            shape: Shape::default(),
            timeout: Duration::from_secs(90),
            fresh: false,
            spoils: false,
            unclean: false,
            tier: Tier::Full,
            shares_agents: false,
            unsupported: None,
            needs: Vec::new(),
            body: Box::new(body),
        }
    }

    /// Needs that many guests. Fewer than two share the clusters of two.
    pub fn guests(mut self, guests: usize) -> Self {
        self.shape.guests = guests.max(2);
        self
    }

    /// Needs one guest that counts its instructions ([`Shape::counting`]).
    pub fn counting(mut self) -> Self {
        self.shape = self.shape.counting();
        self
    }

    /// Like [`Self::counting`], for each of two [stock servers](crate::stock).
    pub fn counting_servers(mut self) -> Self {
        self.shape = Shape {
            guests: 2,
            ..self.shape.counting()
        };
        self.stock()
    }

    /// Needs the distribution's own init, and so the packages with their units.
    pub fn systemd(mut self) -> Self {
        self.shape.mode = Mode::Systemd;
        self.needs(Need::Packages)
    }

    /// Needs [stock servers](crate::stock).
    pub fn stock(mut self) -> Self {
        self.shape = self.shape.stock();
        self.needs(Need::Packages)
    }

    /// Needs the root file system with more daemons, which only [`Tier::Thorough`] builds.
    pub fn census_guest(mut self) -> Self {
        self.shape.guest_files = Some("census-guest");
        self.needs(Need::CensusGuest).thorough()
    }

    /// Like [`Self::census_guest`], with name services, an automounter and SELinux.
    #[must_use]
    pub fn site_guest(mut self) -> Self {
        self.shape.guest_files = Some("site-guest");
        self.needs(Need::SiteGuest).thorough()
    }

    /// Needs a build product that most tests do without.
    pub fn needs(mut self, need: Need) -> Self {
        self.needs.push(need);
        self
    }

    /// Needs these processor models, one for each guest.
    pub fn cpu<S: Into<String>>(mut self, models: impl IntoIterator<Item = S>) -> Self {
        self.shape.cpu = models.into_iter().map(Into::into).collect();
        self
    }

    /// Needs guests that could switch on that many processors, one number for each. None starts with more.
    pub fn most_cpus(mut self, most: impl IntoIterator<Item = u32>) -> Self {
        self.shape.most_cpus = most.into_iter().collect();
        self
    }

    /// Needs these kernels, one for each guest, whatever the run has chosen.
    pub fn kernels(mut self, names: &[&str]) -> Self {
        self.shape.kernels = names.iter().map(|name| (*name).to_owned()).collect();
        self
    }

    /// Needs one kernel in all guests: the last of those that the run has chosen.
    pub fn one_kernel(mut self) -> Self {
        self.shape.kernels = Vec::from_iter(self.shape.kernels.pop());
        self
    }

    /// Is skipped if a guest runs a series before the one that `feature` needs.
    pub fn needs_series(mut self, oldest: (u32, u32), feature: &str) -> Self {
        let series_of = |name: &String| {
            let mut numbers = name.split(['.', '-', '+']).map(str::parse::<u32>);
            Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
        };
        if self
            .shape
            .kernels
            .iter()
            .filter_map(series_of)
            .any(|series| series < oldest)
        {
            self.unsupported = Some(format!("{feature} needs Linux {}.{}", oldest.0, oldest.1));
        }
        self
    }

    /// Needs that much memory in each guest.
    pub fn memory_mib(mut self, memory: u32) -> Self {
        self.shape.memory_mib = memory;
        self
    }

    /// Needs that many memory nodes, one number for each guest.
    pub fn nodes(mut self, nodes: impl IntoIterator<Item = u32>) -> Self {
        self.shape.nodes = nodes.into_iter().collect();
        self
    }

    /// Needs more words on the kernel's command line.
    pub fn append(mut self, words: &str) -> Self {
        words.clone_into(&mut self.shape.append);
        self
    }

    /// Fails when it takes longer.
    pub fn timeout(mut self, seconds: u64) -> Self {
        self.timeout = Duration::from_secs(seconds);
        self
    }

    /// Needs guests that nobody has used.
    pub fn fresh(mut self) -> Self {
        self.fresh = true;
        self
    }

    /// Leaves guests that nobody else can use.
    pub fn spoils(mut self) -> Self {
        self.spoils = true;
        self
    }

    /// Makes the kernel complain on purpose, and looks at the log itself.
    pub fn unclean(mut self) -> Self {
        self.unclean = true;
        self
    }

    /// Belongs to [`Tier::Merge`].
    pub fn merge(mut self) -> Self {
        self.tier = Tier::Merge;
        self
    }

    /// Belongs to [`Tier::Thorough`]: another test covers its feature, and it takes long for what it adds.
    pub fn thorough(mut self) -> Self {
        self.tier = Tier::Thorough;
        self
    }

    /// May get the loaded module and the running agents of an earlier test, with their history, and leaves them to the next.
    pub fn shares_agents(mut self) -> Self {
        self.shares_agents = true;
        self
    }

    /// Its tier.
    pub fn tier(&self) -> Tier {
        self.tier
    }

    /// All that has to be built for it, and for which kernel.
    pub fn products(&self) -> Vec<(Need, Option<&str>)> {
        let mut all = Vec::new();
        for kernel in self.shape.kernels.iter().map(String::as_str) {
            all.extend((kernel != NEWEST_KERNEL).then_some((Need::Kernel, Some(kernel))));
            for need in &self.needs {
                let has_module = matches!(need, Need::Packages | Need::PreviousRelease);
                all.push((*need, has_module.then_some(kernel)));
            }
        }
        all
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Case")
            .field("name", &self.name)
            .field("shape", &self.shape)
            .finish_non_exhaustive()
    }
}

/// How a test has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It kept its promise.
    Passed,
    /// It did not.
    Failed(String),
    /// It could not be tried, and why.
    Skipped(String),
}

/// The error that a test returns when it cannot be tried.
#[derive(Debug)]
struct Skip(String);

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "skipped: {}", self.0)
    }
}

impl std::error::Error for Skip {}

/// `return skip("why")` in a test that cannot be tried here. On the stock kernel that is a failure, except in the thorough tier.
pub fn skip(reason: impl Into<String>) -> Result<()> {
    Err(Skip(reason.into()).into())
}

impl From<Result<()>> for Outcome {
    fn from(result: Result<()>) -> Self {
        match result {
            Ok(()) => Self::Passed,
            Err(error) => match error.downcast_ref::<Skip>() {
                Some(Skip(reason)) => Self::Skipped(reason.clone()),
                None => Self::Failed(format!("{error:#}")),
            },
        }
    }
}
