// SPDX-License-Identifier: GPL-2.0
//! A fake machine on top of [`pmig_sys::kernel::fake`]. It runs the whole protocol without a kernel module, and can
//! simulate a killed agent at any point.

pub(crate) mod destination;
mod group;
pub(crate) mod source;

use crate::clock::realtime_ns;
use crate::fake::destination::FakeDestination;
use crate::fake::source::FakeSource;
use crate::machine::AnyMachine;
use crate::machine::Destination;
use crate::machine::Machine;
use crate::machine::Parked;
use crate::machine::Source;
use crate::machine::Thawed;
use crate::plan::ArrivalPlan;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_compat::facts::HostFacts;
use pmig_core::obstacle::source::CONTAINER_REMAINS;
use pmig_host::found::Found;
use pmig_host::stored_process::Process;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::receiver::PostcopyTransfer;
use pmig_memory::postcopy::request::ProcessMemory;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_proto::Severity;
use pmig_proto::Side;
use pmig_proto::Target;
use pmig_runtime::container::transfer::Parts;
use pmig_sys::kernel::fake::FakeHost;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::kernel::SessionInfo;
use pmig_sys::sync::lock;
use pmig_ties::table::TieTable;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fmt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;

/// Bytes of memory of a fake process.
const MEMORY: u64 = 3 * 4096;

/// A fake machine, as one agent sees it. It holds the agent's connections to the module, and closes them all when the
/// agent dies.
#[derive(Clone)]
pub struct FakeMachine {
    host: FakeHost,
    life: Arc<Mutex<Life>>,
    checkpoints: Option<Arc<FakeCheckpoints>>,
    state: Option<std::path::PathBuf>,
}

/// What a fake machine needs to take checkpoints.
#[derive(Debug)]
pub struct FakeCheckpoints {
    /// The agent's state directory.
    pub directory: PathBuf,
    /// The facts and the records that each has, as those of a real one. The fake process is saved as its container.
    pub facts: HostFacts,
    /// See `facts`.
    pub records: Vec<u8>,
}

#[derive(Default)]
struct Life {
    is_dead: bool,
    kernels: HashMap<u64, Box<dyn Kernel>>,
    next: u64,
    obstacles: Vec<ObstacleReport>,
    fails: HashSet<&'static str>,
    /// How many more frozen processes are refused.
    refuses_frozen: u32,
    /// How many more restores are refused.
    refuses_built: u32,
    /// The processes that move together.
    pod: Vec<u32>,
    group: Vec<u32>,
    /// A step that always fails.
    broken: Option<&'static str>,
}

impl fmt::Debug for FakeMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FakeMachine")
            .field("is_dead", &self.life().is_dead)
            .finish_non_exhaustive()
    }
}

impl From<FakeMachine> for AnyMachine {
    fn from(machine: FakeMachine) -> Self {
        Self(Arc::new(machine))
    }
}

impl FakeMachine {
    /// Creates a new agent's view of `host`.
    pub fn new(host: FakeHost) -> Self {
        Self {
            host,
            life: Arc::default(),
            checkpoints: None,
            state: None,
        }
    }

    /// Lets it take and restore checkpoints.
    pub fn with_checkpoints(self, checkpoints: Arc<FakeCheckpoints>) -> Self {
        Self {
            checkpoints: Some(checkpoints),
            ..self
        }
    }

    fn checkpoints(&self) -> Result<&FakeCheckpoints, Failure> {
        self.checkpoints
            .as_deref()
            .ok_or_else(|| Failure::new(FailureCode::SystemError, "it takes no checkpoints"))
    }

    fn life(&self) -> MutexGuard<'_, Life> {
        lock(&self.life)
    }

    /// Simulates the agent's death: closes its connections to the module, and makes all further calls fail.
    pub fn die(&self) {
        let kernels = {
            let mut life = self.life();
            life.is_dead = true;
            std::mem::take(&mut life.kernels)
        };
        drop(kernels);
    }

    /// Adds an obstacle to every migration on this machine.
    pub fn add_obstacle(&self, code: &str, side: Side) {
        self.life().obstacles.push(obstacle(code, side));
    }

    /// Makes the next call of `step` fail: `freeze`, `capture`, `send`, `build`, `receive`, `finish`, `commit`, `thaw`,
    /// `prepare-thaw`, `kill`, `remove`, `adopt`, `keep-user`.
    pub fn fail_once(&self, step: &'static str) {
        self.life().fails.insert(step);
    }

    /// Makes the next `times` freezes find the process in an unmigratable state.
    pub fn refuse_frozen(&self, times: u32) {
        self.life().refuses_frozen = times;
    }

    /// Makes the next `times` restores fail because an open file is missing here.
    pub fn refuse_built(&self, times: u32) {
        self.life().refuses_built = times;
    }

    /// Makes its processes `pids` a pod.
    #[doc(hidden)]
    pub fn form_pod(&self, pids: &[u32]) {
        self.life().pod = pids.to_vec();
    }

    /// Gives it a state directory, which workloads need.
    #[doc(hidden)]
    pub fn with_state(self, state: &Path) -> Self {
        Self {
            state: Some(state.into()),
            ..self
        }
    }

    /// Makes its processes `pids` workloads that belong together.
    #[doc(hidden)]
    pub fn form_group(&self, pids: &[u32]) {
        self.life().group = pids.to_vec();
    }

    /// Makes every call of `step` fail.
    #[doc(hidden)]
    pub fn fail_always(&self, step: &'static str) {
        self.life().broken = Some(step);
    }

    fn step(&self, step: &'static str) -> Result<(), Failure> {
        let mut life = self.life();
        if life.is_dead {
            return Err(dead());
        }
        if life.fails.remove(step) || life.broken == Some(step) {
            return Err(Failure::new(
                FailureCode::KernelError,
                format!("{step} fails as a test demands"),
            ));
        }
        Ok(())
    }

    fn obstacles(&self, side: Side) -> Vec<ObstacleReport> {
        self.life()
            .obstacles
            .iter()
            .filter(|obstacle| obstacle.side == side)
            .cloned()
            .collect()
    }

    fn open(&self) -> Result<Handle, Failure> {
        let mut life = self.life();
        if life.is_dead {
            return Err(dead());
        }
        let name = life.next;
        life.next = name.wrapping_add(1);
        life.kernels.insert(name, Box::new(self.host.connect()));
        Ok(Handle {
            machine: self.clone(),
            name,
        })
    }
}

fn dead() -> Failure {
    Failure::new(FailureCode::SystemError, "this agent is dead")
}

/// One connection to the module, kept where [`FakeMachine::die`] can close it.
#[derive(Debug)]
struct Handle {
    machine: FakeMachine,
    name: u64,
}

impl Handle {
    fn call<T>(
        &self,
        call: impl FnOnce(&mut dyn Kernel) -> Result<T, KernelError>,
    ) -> Result<T, Failure> {
        let mut life = self.machine.life();
        let kernel = life.kernels.get_mut(&self.name).ok_or_else(dead)?;
        Ok(call(kernel.as_mut())?)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let kernel = self.machine.life().kernels.remove(&self.name);
        drop(kernel);
    }
}

impl Machine for FakeMachine {
    fn facts(&self) -> Result<Vec<u8>, Failure> {
        // Only JSON can carry what a host remembers of a job.
        Ok(self.state_directory().map_or("fake", |_| "{}").into())
    }

    fn compare(&self, facts: &[u8], _role: Role) -> Result<Vec<ObstacleReport>, Failure> {
        if facts == b"fake" || facts.starts_with(b"{") {
            Ok(self.obstacles(Side::Both))
        } else {
            Err(Failure::new(
                FailureCode::ProtocolError,
                "these are no facts",
            ))
        }
    }

    fn fit(&self, _facts: &[u8], _records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        Ok(Vec::new())
    }

    fn group(&self, _target: &Target) -> Result<Vec<u32>, Failure> {
        Ok(self.life().pod.clone())
    }

    fn members(&self, plan: &Plan) -> Result<Vec<Plan>, Failure> {
        Ok(group::plans(plan, &self.life().group))
    }

    fn group_size(&self, _survey: &Survey) -> usize {
        self.life().pod.len().max(1)
    }

    fn ties(&self) -> Option<Arc<TieTable>> {
        None
    }

    fn require(&self, target: &Target) -> Result<(), Failure> {
        let process = self.host.process(target.pid());
        process.map(drop).ok_or_else(|| {
            Failure::new(FailureCode::NoSuchProcess, format!("there is no {target}"))
        })
    }

    fn survey(&self, plan: &Plan, _archives_root: bool) -> Result<Survey, Failure> {
        let pid = plan.request.target.pid();
        let mut records = self.open()?.call(|kernel| kernel.survey(&[pid]))?;
        if plan.is_checkpoint() {
            records.clone_from(&self.checkpoints()?.records);
        }
        records.extend(group::records(plan));
        Ok(Survey {
            pid,
            obstacles: self.obstacles(Side::Source),
            records,
            memory_bytes: MEMORY,
            ..Survey::default()
        })
    }

    fn admit(&self, _records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        let mut obstacles = self.obstacles(Side::Source);
        let left = self.life().refuses_frozen;
        if left > 0 {
            self.life().refuses_frozen = left - 1;
            obstacles.push(obstacle("kernel-file", Side::Source));
        }
        Ok(obstacles)
    }

    fn receive(&self, _survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        Ok(self.obstacles(Side::Destination))
    }

    fn source(
        &self,
        migration: MigrationId,
        plan: &Plan,
        survey: &Survey,
        _store: Option<PageStore>,
    ) -> Result<Box<dyn Source>, Failure> {
        Ok(Box::new(FakeSource::new(self, migration, plan, survey)?))
    }

    fn saved_facts(&self) -> Result<HostFacts, Failure> {
        Ok(self.checkpoints()?.facts.clone())
    }

    fn identify(&self, pid: u32) -> std::io::Result<Process> {
        Ok(Process::fake(pid))
    }

    fn state_directory(&self) -> Option<&Path> {
        self.state
            .as_deref()
            .or_else(|| Some(&self.checkpoints.as_ref()?.directory))
    }

    fn allows_head_start(&self, _: &ArrivalPlan<'_>, _: &str) -> Result<bool, Failure> {
        Ok(false)
    }

    fn destination(
        &self,
        plan: &ArrivalPlan<'_>,
        container: Parts<'_>,
    ) -> Result<Box<dyn Destination>, Failure> {
        Ok(Box::new(FakeDestination::new(self, plan, container)?))
    }

    fn take_remains(&self) -> Vec<(MigrationId, ObstacleReport)> {
        Vec::new()
    }

    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure> {
        self.open()?.call(|kernel| kernel.status())
    }

    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn PostcopyTransfer>, Failure> {
        let message = format!("session {} keeps nothing", session.session);
        Err(Failure::new(FailureCode::KernelError, message))
    }

    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure> {
        self.step("adopt")?;
        let kernel = self.open()?;
        kernel.call(|kernel| kernel.adopt(session.session))?;
        Ok(Box::new(FakeParked {
            kernel,
            session: session.session,
            pid: session.pid,
        }))
    }
}

fn obstacle(code: &str, side: Side) -> ObstacleReport {
    ObstacleReport {
        code: code.to_owned(),
        object: String::new(),
        message: format!("there is a {code}"),
        hint: String::new(),
        severity: Severity::Refusal,
        side,
        member: None,
        subject: None,
    }
}

#[derive(Debug)]
struct FakeParked {
    kernel: Handle,
    session: u32,
    pid: u32,
}

impl Parked for FakeParked {
    fn memory(&self) -> Result<ProcessMemory, Failure> {
        Ok(ProcessMemory::default())
    }

    fn pid(&self) -> u32 {
        self.pid
    }

    fn prepare_thaw(&mut self) -> Result<(), Failure> {
        self.kernel.machine.step("prepare-thaw")
    }

    fn thaw(&mut self, runs: &dyn Fn(Thawed)) -> Result<i64, Failure> {
        self.kernel.machine.step("thaw")?;
        self.kernel.call(|kernel| kernel.thaw(self.session))?;
        let thawed_at = realtime_ns();
        runs(Thawed {
            at_ns: thawed_at,
            has_missing_pages: false,
        });
        Ok(thawed_at)
    }

    fn postcopy(self: Box<Self>) -> Option<Box<dyn PostcopyTransfer>> {
        None
    }

    fn kill(&mut self) -> Result<Option<ObstacleReport>, Failure> {
        self.kernel.machine.step("kill")?;
        self.kernel.call(|kernel| kernel.kill(self.session))?;
        let failure = self.kernel.machine.step("remove").err();
        Ok(failure.map(|cause| Found::new(&CONTAINER_REMAINS, cause).report()))
    }
}
