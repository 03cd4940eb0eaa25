// SPDX-License-Identifier: GPL-2.0
//! The public paths of release 0.2.0, re-exported from the internal crates that hold their items.

#![expect(
    missing_docs,
    reason = "the items are documented where they are defined"
)]

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod agent {
    pub use pmig_agent::agent::Agent;
    pub use pmig_agent::client::Client;
    pub use pmig_agent::faults::Faults;
    pub use pmig_agent::host::machine::HostMachine;
    pub use pmig_agent::host::restart_probe::RestartProbeError as HarvestError;
    pub use pmig_agent::host::restart_probe::WAIT_VERB;
    pub use pmig_agent::migrate::phases::Observer;
    pub use pmig_agent::options::Options;
    pub use pmig_agent::peer::request_certificate as ask_to_join;
    pub use pmig_agent::peer::status_of;
    pub use pmig_agent::peer::tell;
    pub use pmig_agent::peer::Inspection;
    pub use pmig_agent::policy::Allowance;
    pub use pmig_agent::released::inspect;
    pub use pmig_agent::released::Captured;
    pub use pmig_agent::released::Destination;
    pub use pmig_agent::released::Machine;
    pub use pmig_agent::released::Parked;
    pub use pmig_agent::released::Rounds;
    pub use pmig_agent::released::Source;
    pub use pmig_agent::released::Survey;
    pub use pmig_agent::requests::LocalSocket;
    pub use pmig_net::cancel::Cancel;
    pub use pmig_net::cancel::CancelGuard;
    pub use pmig_state::memory::postcopy::receiver::PostcopyTransfer as Supply;

    pub mod fake {
        pub use pmig_agent::fake::FakeMachine;
    }
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod capture {
    pub use pmig_host::process_tree::resident_bytes;
    pub use pmig_state::capture::describe;
    pub use pmig_state::capture::describe_mounts;
    pub use pmig_state::capture::leftovers::Leftovers;
    pub use pmig_state::capture::scan_tree;
    pub use pmig_state::error::CaptureError;
    pub use pmig_state::files::deltas::Delta;
    pub use pmig_state::files::deltas::Deltas;
    pub use pmig_state::files::stream::send_end;
    pub use pmig_state::memory::postcopy::selection::defer_to_postcopy as leave_behind;
    pub use pmig_state::memory::precopy::rounds::exclude_precopied as leave_out;
    pub use pmig_state::memory::precopy::rounds::has_untracked_writes as has_unnoticed_writes;
    pub use pmig_state::memory::precopy::rounds::trackable_pages as watchable_pages;
    pub use pmig_state::memory::precopy::rounds::PrecopyProcess as Watched;
    pub use pmig_state::page_scan::ordinary_bytes;
    pub use pmig_state::page_scan::scan_pages;
    pub use pmig_state::resources::files::capture::settle as settle_files;
    pub use pmig_state::resources::ghost_files::capture::contents;
    pub use pmig_state::resources::ghost_files::capture::Content;
    pub use pmig_state::resources::inet::capture::migrating_addresses as moving;
    pub use pmig_state::resources::inet::capture::stranded_sockets as stranded;
    pub use pmig_state::resources::mounts::capture::refuse_common as refuse_common_mounts;
    pub use pmig_state::resources::namespaces::capture::has_movable_pids as has_movable_numbers;
    pub use pmig_state::resources::netns::capture::network;
    pub use pmig_state::resources::pipe::capture::contents as pipe_contents;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod config {
    pub use pmig_agent::config::Config;
    pub use pmig_agent::config::ConfigFile;
    pub use pmig_agent::config::PeerPolicy;
    pub use pmig_agent::config::DEFAULT_PATH;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod drain {
    pub use pmig_agent::drain::cordon::Cordon;
    pub use pmig_agent::drain::report::DrainReport;
    pub use pmig_agent::drain::report::Item;
    pub use pmig_agent::drain::report::Outcome;
    pub use pmig_agent::drain::run::Drain;
    pub use pmig_agent::drain::run::Host;
    pub use pmig_agent::drain::selection::is_system_daemon;
    pub use pmig_agent::drain::selection::select;
    pub use pmig_agent::drain::selection::Choice;
    pub use pmig_agent::drain::selection::Criteria;
    pub use pmig_agent::drain::selection::LeftAlone;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod history {
    pub use pmig_agent::history::metrics;
    pub use pmig_agent::history::History;
    pub use pmig_agent::history::HistoryRecord as Past;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod host {
    pub use pmig_host::found::Found;
    pub use pmig_host::namespaces::HostNamespaces;
    pub use pmig_state::authz::unprivileged_user::UnprivilegedUser as Guest;
    pub use pmig_state::compat::compare::compare;
    pub use pmig_state::compat::cpu::CpuFacts;
    pub use pmig_state::compat::facts::HostClocks;
    pub use pmig_state::compat::facts::HostFacts;
    pub use pmig_state::compat::limits::HostLimits;
    pub use pmig_state::compat::read::HostError;

    pub mod addresses {
        pub use pmig_host::addresses::add;
        pub use pmig_host::addresses::all;
        pub use pmig_host::addresses::interface_for;
        pub use pmig_host::addresses::remove;
        pub use pmig_host::addresses::InterfaceAddress;

        pub fn interface_named(name: &[u8]) -> Option<u32> {
            pmig_host::addresses::interface_index(name).ok()?
        }

        pub fn interface_name(number: u32) -> Option<Vec<u8>> {
            pmig_host::addresses::interface_name(number).ok()?
        }
    }

    pub mod admission {
        pub use pmig_state::admission::records::notes;
        pub use pmig_state::admission::records::of_records;
        pub use pmig_state::admission::records::Members;
    }

    pub mod cpu_use {
        pub use pmig_state::compat::cpu_use::check;
    }

    pub mod devices {
        pub use pmig_state::resources::netns::devices::activate_macvlan as switch_over;
        pub use pmig_state::resources::netns::devices::adjust;
        pub use pmig_state::resources::netns::devices::all;
        pub use pmig_state::resources::netns::devices::bridge;
        pub use pmig_state::resources::netns::devices::create_bridge as make_bridge;
        pub use pmig_state::resources::netns::devices::create_dummy as make_dummy;
        pub use pmig_state::resources::netns::devices::create_tun as make_tun;
        pub use pmig_state::resources::netns::devices::describe;
        pub use pmig_state::resources::netns::devices::end;
        pub use pmig_state::resources::netns::devices::index_of;
        pub use pmig_state::resources::netns::devices::loopback_up as start_loopback;
        pub use pmig_state::resources::netns::devices::make;
        pub use pmig_state::resources::netns::devices::plug;
        pub use pmig_state::resources::netns::devices::remove;
        pub use pmig_state::resources::netns::devices::remove_by_index as remove_number;
        pub use pmig_state::resources::netns::devices::start;
        pub use pmig_state::resources::netns::devices::Device;
        pub use pmig_state::resources::netns::devices::DeviceProperties as Looks;
    }

    pub mod doctor {
        pub use pmig_state::doctor::checks::check_host;
        pub use pmig_state::doctor::checks::check_peer;
        pub use pmig_state::doctor::checks::unreachable_peer;
        pub use pmig_state::doctor::checks::Check;
        pub use pmig_state::doctor::checks::CheckStatus;
        pub use pmig_state::doctor::checks::DoctorPaths as Places;
    }

    pub mod elf {
        pub use pmig_state::compat::elf::identity;
        pub use pmig_state::compat::elf::identity_of;
        pub use pmig_state::compat::elf::Identity;
    }

    pub mod filters {
        pub use pmig_state::resources::netns::nftables::all;
        pub use pmig_state::resources::netns::nftables::make;
        pub use pmig_state::resources::netns::nftables::owners;
        pub use pmig_state::resources::netns::nftables::NftRuleset as Filters;
    }

    pub mod limits {
        pub use pmig_state::compat::limits::check;
        pub use pmig_state::compat::limits::HostLimits;
    }

    pub mod mountinfo {
        pub use pmig_sys::procfs::mountinfo::of;
        pub use pmig_sys::procfs::mountinfo::MountInfo;
    }

    pub mod overlay {
        pub use pmig_state::resources::mounts::overlay::make;
        pub use pmig_state::resources::mounts::overlay::Layers;
    }

    pub mod packets {
        pub use pmig_state::resources::packet::sock_diag::all;
        pub use pmig_state::resources::packet::sock_diag::Membership;
        pub use pmig_state::resources::packet::sock_diag::PacketFacts;
    }

    pub mod podman {
        pub use pmig_runtime::container::image::Container;
        pub use pmig_runtime::container::wrapper::RUNTIME_VERB;
        pub use pmig_runtime::podman::container::abandon;
        pub use pmig_runtime::podman::container::hold;
        pub use pmig_runtime::podman::container::resume_monitor as let_go;
        pub use pmig_runtime::podman::container::watches;
        pub use pmig_runtime::podman::runtime_override::RuntimeShim as Kit;

        use pmig_core::obstacle::Obstacle;
        use pmig_runtime::container::image::ContainerImage;
        use pmig_runtime::podman::cli::Podman;
        use pmig_runtime::podman::container as podman;
        use std::io;

        pub fn adopt(id: &str, pid: u32) -> io::Result<()> {
            Podman::ROOT.adopt(id, pid)
        }

        pub fn check_health(id: &str) -> io::Result<()> {
            Podman::ROOT.check_health(id)
        }

        pub fn lacks(one: &ContainerImage) -> Option<(&'static Obstacle, String)> {
            Podman::ROOT.lacks(one)
        }

        pub fn remove(id: &str) {
            if let Err(error) = Podman::ROOT.try_remove(id, &[]) {
                tracing::error!(%error, id, "cannot remove a stale container");
            }
        }

        pub fn set_restart(id: &str, when: &str) -> io::Result<()> {
            Podman::ROOT.set_restart(id, when)
        }

        pub fn export(id: &str, directory: &std::path::Path) -> io::Result<Vec<u8>> {
            Podman::ROOT.export_archive(id, None, directory)
        }

        pub fn container(pid: u32) -> Option<Container> {
            Podman::find_any(pid).ok().flatten()
        }

        pub fn first_process(name: &str) -> Option<u32> {
            Podman::ROOT.find_init(name).ok().flatten()
        }

        pub fn ports_of_others(id: &str) -> Vec<std::net::SocketAddr> {
            podman::published_by_others(id).unwrap_or_default()
        }
    }

    pub mod process {
        pub use pmig_host::process::is_pmig;
        pub use pmig_host::process::own_pid_of;
        pub use pmig_host::process::OwnProcess as Own;
        pub use pmig_host::process::ProcessFacts;
        pub use pmig_host::process::CGROUPS;

        pub fn directory_of_group(pid: u32) -> std::path::PathBuf {
            let root = |_| pmig_host::process::CGROUPS.into();
            pmig_host::process::cgroup_directory(pid).unwrap_or_else(root)
        }

        pub fn cgroup_of(pid: u32) -> String {
            pmig_host::process::cgroup_of(pid).unwrap_or_default()
        }
    }

    pub mod service {
        pub use pmig_runtime::systemd::drop_in::DropIn as Settings;
        pub use pmig_runtime::systemd::manager::properties;
        pub use pmig_runtime::systemd::manager::Properties;
        pub use pmig_runtime::systemd::service::among;
        pub use pmig_runtime::systemd::service::is_managed;
        pub use pmig_runtime::systemd::service::main_process;
        pub use pmig_runtime::systemd::service::Service;
        pub use pmig_sys::command::run as tool;
    }

    pub mod setup {
        pub use pmig_state::resources::netns::configuration::all;
        pub use pmig_state::resources::netns::configuration::complete;
        pub use pmig_state::resources::netns::configuration::give;
        pub use pmig_state::resources::netns::configuration::is_default_route as leads_everywhere;
        pub use pmig_state::resources::netns::configuration::of_device;
        pub use pmig_state::resources::netns::configuration::of_tuns;
        pub use pmig_state::resources::netns::configuration::NetnsConfig as Setup;
    }

    pub mod translation {
        pub use pmig_state::resources::inet::conntrack::opposite;
        pub use pmig_state::resources::inet::conntrack::plain;
        pub use pmig_state::undo_log::network::NatMapping as Translation;
    }

    pub mod tree {
        pub use pmig_host::process_tree::first_alive;
        pub use pmig_host::process_tree::is_below;
        pub use pmig_host::process_tree::is_ending;
        pub use pmig_host::process_tree::last_allocated_pid as last_born;
        pub use pmig_host::process_tree::parent;
        pub use pmig_host::process_tree::start_time;
        pub use pmig_runtime::targets::roots;

        pub fn settled(target: &pmig_proto::Target) -> pmig_proto::Target {
            pmig_runtime::targets::try_settled(target).unwrap_or_else(|_| target.clone())
        }

        pub fn below(roots: &[u32]) -> Vec<u32> {
            pmig_host::process_tree::below(roots).unwrap_or_else(|_| roots.to_vec())
        }
    }

    pub mod user {
        pub use pmig_state::authz::selection::tree_of;
        pub use pmig_state::user::User;
    }

    pub mod vdso {
        pub use pmig_state::compat::vdso::apart;
    }

    pub mod view {
        pub use pmig_host::view::has_own_mount_namespace as is_apart;
        pub use pmig_host::view::is_covered;
        pub use pmig_host::view::on_host;
        pub use pmig_host::view::own_time_namespace as own_time;
        pub use pmig_host::view::Namespace;
        pub use pmig_host::view::NamespaceView as View;
        pub use pmig_host::view::NamespaceViewGuard as ViewGuard;
        pub use pmig_sys::setns::aside;
        pub use pmig_sys::setns::file;
        pub use pmig_sys::setns::outside;
        pub use pmig_sys::setns::within;
    }
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod image {
    pub use pmig_host::paths::is_below;
    pub use pmig_runtime::container::image::ContainerImage;
    pub use pmig_runtime::systemd::image::ServiceImage;
    pub use pmig_state::image::aio::AioImage;
    pub use pmig_state::image::apparmor::Labels;
    pub use pmig_state::image::apparmor::ProfileImage;
    pub use pmig_state::image::bpf::BpfImage;
    pub use pmig_state::image::cgroup::is_setting;
    pub use pmig_state::image::cgroup::is_top_cgroup_setting as is_of_root;
    pub use pmig_state::image::cgroup::CgroupImage as GroupImage;
    pub use pmig_state::image::cgroup::CgroupLocation as GroupPlace;
    pub use pmig_state::image::cgroup::CONTROLLERS;
    pub use pmig_state::image::cgroup::CREATED_XATTR as MADE;
    pub use pmig_state::image::cow::in_common;
    pub use pmig_state::image::error::ImageError;
    pub use pmig_state::image::fdtable::FdTableView as Table;
    pub use pmig_state::image::fdtable::FsContext as Directories;
    pub use pmig_state::image::fdtable::Holder;
    pub use pmig_state::image::fdtable::UnsharedThread as ApartThread;
    pub use pmig_state::image::file::OpenFile;
    pub use pmig_state::image::filesync::AncestorDirectory as Way;
    pub use pmig_state::image::filesync::FileAttribute;
    pub use pmig_state::image::filesync::FileBuild;
    pub use pmig_state::image::filesync::ManifestEntry as Offer;
    pub use pmig_state::image::filesync::StaleCopy as Remnant;
    pub use pmig_state::image::fsnotify::Mark;
    pub use pmig_state::image::fsnotify::Watch;
    pub use pmig_state::image::hugetlb::HugetlbImage as HugeImage;
    pub use pmig_state::image::inet::InetSocketImage as InetEnd;
    pub use pmig_state::image::io_uring::RingImage;
    pub use pmig_state::image::limits::ADDRESS_END;
    pub use pmig_state::image::limits::MAX_EPOLL_ENTRIES;
    pub use pmig_state::image::limits::MAX_FILES;
    pub use pmig_state::image::limits::MAX_GUARDS;
    pub use pmig_state::image::limits::MAX_LOCKS;
    pub use pmig_state::image::limits::MAX_PENDING;
    pub use pmig_state::image::limits::MAX_PIPE_BYTES;
    pub use pmig_state::image::limits::MAX_PROCESSES;
    pub use pmig_state::image::limits::MAX_RANGES;
    pub use pmig_state::image::limits::MAX_SEGMENTS;
    pub use pmig_state::image::limits::MAX_TERMINALS;
    pub use pmig_state::image::limits::MAX_TERMINAL_BYTES;
    pub use pmig_state::image::limits::MAX_THREADS;
    pub use pmig_state::image::limits::MAX_TIMERS;
    pub use pmig_state::image::limits::MAX_VMAS;
    pub use pmig_state::image::limits::MAX_WATCHES;
    pub use pmig_state::image::mempolicy::NodePolicy;
    pub use pmig_state::image::mempolicy::RangePolicy;
    pub use pmig_state::image::mounts::is_harmless_device as is_harmless;
    pub use pmig_state::image::mounts::is_whiteout;
    pub use pmig_state::image::mounts::MountPoint;
    pub use pmig_state::image::mounts::Node;
    pub use pmig_state::image::mqueue::PosixMessage;
    pub use pmig_state::image::mqueue::PosixQueue;
    pub use pmig_state::image::namespaces::device_sysctls as device_settings;
    pub use pmig_state::image::namespaces::NamespaceImage;
    pub use pmig_state::image::namespaces::UserNamespaceImage as UsersImage;
    pub use pmig_state::image::namespaces::UtsImage as NamesImage;
    pub use pmig_state::image::namespaces::BOOT_ID_PATH as BOOT;
    pub use pmig_state::image::namespaces::IPC_SYSCTLS as IPC_SETTINGS;
    pub use pmig_state::image::namespaces::NETWORK_SYSCTLS as NETWORK_SETTINGS;
    pub use pmig_state::image::nested_namespaces::numbers as space_numbers;
    pub use pmig_state::image::nested_namespaces::SubNamespaceImage as SpaceImage;
    pub use pmig_state::image::netlink::NetlinkSocketImage as NetlinkEnd;
    pub use pmig_state::image::netns::device_name;
    pub use pmig_state::image::netns::Lifetime;
    pub use pmig_state::image::netns::NetlinkConfigImage as SetupImage;
    pub use pmig_state::image::netns::NFTABLES_MESSAGES as FILTERS;
    pub use pmig_state::image::netns::RTNETLINK_MESSAGES as SETUP;
    pub use pmig_state::image::packet::PacketSocketImage as PacketEnd;
    pub use pmig_state::image::pipe::FifoBytes;
    pub use pmig_state::image::pipe::PipeBytes;
    pub use pmig_state::image::process::Image;
    pub use pmig_state::image::sockopt::OptionValue;
    pub use pmig_state::image::sysv::is_attached;
    pub use pmig_state::image::sysv::Semaphores;
    pub use pmig_state::image::sysv::Sysv;
    pub use pmig_state::image::sysv::SysvMessage;
    pub use pmig_state::image::sysv::Undo;
    pub use pmig_state::image::thread::Filter;
    pub use pmig_state::image::thread::RegisterSet;
    pub use pmig_state::image::thread::ThreadCredentials;
    pub use pmig_state::image::thread::ThreadImage;
    pub use pmig_state::image::thread::ThreadPlacement;
    pub use pmig_state::image::tree::Tree;
    pub use pmig_state::image::tree::Uses;
    pub use pmig_state::image::tty::TerminalBytes;
    pub use pmig_state::image::tun::TunImage;
    pub use pmig_state::image::unix::UnixQueuedMessage as UnixWaiting;
    pub use pmig_state::image::unix::UnixSocketImage as UnixEnd;
    pub use pmig_state::resources::fdtable::codec::mm_swap_records as exchanges;

    pub mod blocks {
        pub use pmig_state::files::blocks::digest;
        pub use pmig_state::files::blocks::digests;
        pub use pmig_state::files::blocks::numbers;
        pub use pmig_state::files::blocks::parts;
        pub use pmig_state::files::blocks::read;
        pub use pmig_state::files::blocks::span;
        pub use pmig_state::files::blocks::BlockRequest as Want;
        pub use pmig_state::files::blocks::Digests;
    }

    pub mod inet {
        pub use pmig_state::image::inet::address_of;
        pub use pmig_state::image::inet::mapped;
        pub use pmig_state::image::inet::to_wire;
        pub use pmig_state::image::inet::InetSocketImage as InetEnd;
    }
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod journal {
    pub use pmig_agent::journal::Entry;
    pub use pmig_agent::journal::Journal;
    pub use pmig_agent::journal::JournalError;
    pub use pmig_agent::journal::FILE_NAME;
    pub use pmig_core::commit::State;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod kernel {
    pub use pmig_sys::kernel::Device;
    pub use pmig_sys::kernel::Kernel;
    pub use pmig_sys::kernel::KernelError;
    pub use pmig_sys::kernel::ModuleInfo;
    pub use pmig_sys::kernel::PageTotals;
    pub use pmig_sys::kernel::SessionInfo;

    pub mod fake {
        pub use pmig_sys::kernel::fake::Activity;
        pub use pmig_sys::kernel::fake::FakeHost;
        pub use pmig_sys::kernel::fake::FakeKernel;
        pub use pmig_sys::kernel::fake::FakeProcess;
    }

    pub mod netlink {
        pub use pmig_sys::kernel::netlink::Netlink;
        pub use pmig_sys::kernel::netlink::NetlinkKernel;
    }
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod procfs {
    pub use pmig_sys::procfs::read;
    pub use pmig_sys::procfs::read_to_string;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod proto {
    pub use pmig_agent::api::Event;
    pub use pmig_agent::api::MigrateRequest;
    pub use pmig_agent::api::Reply;
    pub use pmig_agent::api::Request;
    pub use pmig_core::commit::Answer;
    pub use pmig_net::link::Link;
    pub use pmig_net::link::LinkOptions;
    pub use pmig_proto::listed;
    pub use pmig_proto::printable;
    pub use pmig_proto::read_body;
    pub use pmig_proto::write_body;
    pub use pmig_proto::Abort;
    pub use pmig_proto::ActiveMigration;
    pub use pmig_proto::Asker;
    pub use pmig_proto::Body;
    pub use pmig_proto::Capture;
    pub use pmig_proto::Commit;
    pub use pmig_proto::CopyMode;
    pub use pmig_proto::Decision;
    pub use pmig_proto::Failure;
    pub use pmig_proto::FailureCode;
    pub use pmig_proto::Frame;
    pub use pmig_proto::FrameError;
    pub use pmig_proto::Hello;
    pub use pmig_proto::InDoubtMigration as DoubtfulMigration;
    pub use pmig_proto::JournalId;
    pub use pmig_proto::MigrateExtras as Luggage;
    pub use pmig_proto::MigrationId;
    pub use pmig_proto::MigrationReport;
    pub use pmig_proto::ObstacleReport;
    pub use pmig_proto::Obstacles;
    pub use pmig_proto::Offer;
    pub use pmig_proto::Owner;
    pub use pmig_proto::PagesSent;
    pub use pmig_proto::ParseMigrationIdError;
    pub use pmig_proto::ParseTargetError;
    pub use pmig_proto::PhaseTime;
    pub use pmig_proto::Ping;
    pub use pmig_proto::Prepare;
    pub use pmig_proto::Prepared;
    pub use pmig_proto::Progress;
    pub use pmig_proto::Purpose;
    pub use pmig_proto::Query;
    pub use pmig_proto::Ready;
    pub use pmig_proto::Released;
    pub use pmig_proto::Role;
    pub use pmig_proto::Running;
    pub use pmig_proto::SessionReport;
    pub use pmig_proto::Severity;
    pub use pmig_proto::Side;
    pub use pmig_proto::StatusReport;
    pub use pmig_proto::StrategyName;
    pub use pmig_proto::Supplied;
    pub use pmig_proto::Target;
    pub use pmig_proto::TimeReply;
    pub use pmig_proto::TimeRequest;
    pub use pmig_proto::Wanted;
    pub use pmig_proto::Welcome;
    pub use pmig_proto::VERSION;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod restore {
    pub use pmig_host::error::VesselError;
    pub use pmig_host::report::Finding;
    pub use pmig_runtime::container::created::CreatedContainer as Hull;
    pub use pmig_runtime::container::workspace::clean_up as clean_up_containers;
    pub use pmig_runtime::systemd::restore::clean_up as clean_up_services;
    pub use pmig_runtime::systemd::restore::directories as directories_of_service;
    pub use pmig_runtime::systemd::restore::StandbyService as Standby;
    pub use pmig_state::files::staging::StagedFiles as Copies;
    pub use pmig_state::files::stale_copies::restore::record_stale_copies as note_remnants;
    pub use pmig_state::files::stale_copies::restore::stale_copies_of as remnants_of;
    pub use pmig_state::image::capture_mode::CaptureMode as Moment;
    pub use pmig_state::memory::precopy::receive::regions;
    pub use pmig_state::memory::precopy::receive::PrecopiedPages as Ahead;
    pub use pmig_state::memory::precopy::receive::PrecopyReceiver as Intake;
    pub use pmig_state::memory::precopy::receive::Region;
    pub use pmig_state::resources::cgroup::prepare::PreparedCgroup as PreparedGroup;
    pub use pmig_state::resources::cgroup::restore::remove as remove_groups;
    pub use pmig_state::resources::mounts::nodes::refresh as refresh_mounts;
    pub use pmig_state::resources::mounts::restore::check_mounts;
    pub use pmig_state::resources::namespaces::prepare::make as surroundings;
    pub use pmig_state::resources::namespaces::prepare::of_container as surroundings_of_container;
    pub use pmig_state::resources::namespaces::prepare::HostVethMode as Plugs;
    pub use pmig_state::resources::unix::restore::one_sided;
    pub use pmig_state::restorer::check;
    pub use pmig_state::restorer::check_again;
    pub use pmig_state::restorer::tree_restorer::TreeRestorer as Fleet;
    pub use pmig_state::restorer::undo::clean_up;
    pub use pmig_state::undo_log::network::HostVeth as Plug;
    pub use pmig_state::undo_log::UndoLog as Ledger;
    pub use pmig_state::vessels::restore_plan::RestorePlan as Outline;
    pub use pmig_state::vessels::spawn_options::PidNamespaceMode as PidPlace;
    pub use pmig_state::vessels::spawn_options::PreparedNamespaces as Surroundings;
    pub use pmig_state::vessels::spawn_options::SpawnOptions;
    pub use pmig_sys::procfs::system::available_memory;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod strategy {
    pub use pmig_state::memory::strategy::choose;
    pub use pmig_state::memory::strategy::streams;
    pub use pmig_state::memory::strategy::Strategy;
    pub use pmig_state::memory::strategy::FLUSH;
    pub use pmig_state::memory::strategy::HYBRID;
    pub use pmig_state::memory::strategy::MAX_STREAMS;
    pub use pmig_state::memory::strategy::POST_COPY;
    pub use pmig_state::memory::strategy::PRECOPY_THRESHOLD as WORTHWHILE;
    pub use pmig_state::memory::strategy::PRE_COPY;
    pub use pmig_state::memory::strategy::STOP_AND_COPY;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod supply {
    pub use pmig_state::memory::digests::skip_unchanged_pages as leave_out_known;
    pub use pmig_state::memory::digests::DigestTotals as Known;
    pub use pmig_state::memory::page_cache::DepartingProcesses as Parting;
    pub use pmig_state::memory::page_cache::PageCache as Visits;
    pub use pmig_state::memory::page_store::PageStore as Shelf;
    pub use pmig_state::memory::postcopy::missing_pages::MissingPages as Lack;
    pub use pmig_state::memory::postcopy::page_map::MissingRanges as Pieces;
    pub use pmig_state::memory::postcopy::receiver::PostcopyReceiver as Supplier;
    pub use pmig_state::memory::postcopy::receiver::POSTCOPY_CONNECTIONS as LINES;
    pub use pmig_state::memory::postcopy::request::ProcessMemory as Memory;
    pub use pmig_state::memory::postcopy::server::PageServer as Server;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod sys {

    pub mod attribute {
        pub use pmig_sys::xattr::names;
        pub use pmig_sys::xattr::set;
        pub use pmig_sys::xattr::value;
    }

    pub mod bpf {
        pub use pmig_sys::bpf::device_filters;
        pub use pmig_sys::bpf::freeze;
        pub use pmig_sys::bpf::look;
        pub use pmig_sys::bpf::open;
        pub use pmig_sys::bpf::read;
        pub use pmig_sys::bpf::write;
        pub use pmig_sys::bpf::MAP_CREATE;
        pub use pmig_sys::bpf::MAP_GET_FD_BY_ID;
    }

    pub mod file {
        pub use pmig_sys::file::add_seals;
        pub use pmig_sys::file::epoll_polling;
        pub use pmig_sys::file::fanotify_mark;
        pub use pmig_sys::file::has_hung_up;
        pub use pmig_sys::file::inotify_set_next;
        pub use pmig_sys::file::inotify_watch;
        pub use pmig_sys::file::is_busy;
        pub use pmig_sys::file::may_be_shared;
        pub use pmig_sys::file::mount_flags;
        pub use pmig_sys::file::open_by_handle;
        pub use pmig_sys::file::owner;
        pub use pmig_sys::file::pipe;
        pub use pmig_sys::file::pipe_queued_bytes as pipe_waiting;
        pub use pmig_sys::file::pipe_size;
        pub use pmig_sys::file::read;
        pub use pmig_sys::file::seals;
        pub use pmig_sys::file::seek_content;
        pub use pmig_sys::file::set_pipe_size;
        pub use pmig_sys::file::settle_timer;
        pub use pmig_sys::file::status_at;
        pub use pmig_sys::file::status_of;
        pub use pmig_sys::file::status_of_path;
        pub use pmig_sys::file::sync;
        pub use pmig_sys::file::tee;
        pub use pmig_sys::file::unlink_at;
        pub use pmig_sys::file::FileOwner;
        pub use pmig_sys::file::MountFlags;
        pub use pmig_sys::file::SigioTarget as Signalled;
        pub use pmig_sys::file::Status;
        pub use pmig_sys::file::RIGHTS;
        pub use pmig_sys::file::STATX_FLAGS;
        pub use pmig_sys::file::STATX_MASK;
        pub use pmig_sys::file::STATX_SIZE;
    }

    pub mod memory {
        pub use pmig_sys::memory::memfd;
        pub use pmig_sys::memory::wait;
        pub use pmig_sys::memory::wake;
        pub use pmig_sys::memory::Mapping;
        pub use pmig_sys::memory::ReclaimableMemory as SpareMemory;
        pub use pmig_sys::memory::SharedMemory;
    }

    pub mod mount {
        pub use pmig_sys::mount::attach;
        pub use pmig_sys::mount::copy;
        pub use pmig_sys::mount::processes;
        pub use pmig_sys::mount::set_attributes;
        pub use pmig_sys::mount::FileSystem;
    }

    pub mod mqueue {
        pub use pmig_sys::mqueue::inode;
        pub use pmig_sys::mqueue::send;
        pub use pmig_sys::mqueue::unlink;
    }

    pub mod namespace {
        pub use pmig_sys::namespace::owner;
        pub use pmig_sys::namespace::users;
    }

    pub mod net {
        pub use pmig_sys::net::bind;
        pub use pmig_sys::net::connect;
        pub use pmig_sys::net::filter;
        pub use pmig_sys::net::name;
        pub use pmig_sys::net::option;
        pub use pmig_sys::net::set_option;
        pub use pmig_sys::net::socket;
    }

    pub mod pagemap {
        pub use pmig_sys::pagemap::scan;
        pub use pmig_sys::pagemap::Region;
        pub use pmig_sys::pagemap::ScanFilter as Wanted;
        pub use pmig_sys::pagemap::FILE;
        pub use pmig_sys::pagemap::GUARD;
        pub use pmig_sys::pagemap::OWN;
        pub use pmig_sys::pagemap::PRESENT;
        pub use pmig_sys::pagemap::SOFT_DIRTY;
        pub use pmig_sys::pagemap::SWAPPED;
        pub use pmig_sys::pagemap::WATCHED;
        pub use pmig_sys::pagemap::WRITTEN;
        pub use pmig_sys::pagemap::ZERO;
    }

    pub mod process {
        pub use pmig_sys::process::copy_descriptor;
        pub use pmig_sys::process::cpus;
        pub use pmig_sys::process::deadline;
        pub use pmig_sys::process::enabled_xsave_components as state_components;
        pub use pmig_sys::process::epoll_watches;
        pub use pmig_sys::process::has_cpuid_faulting as can_forbid_cpuid;
        pub use pmig_sys::process::io_priority;
        pub use pmig_sys::process::limit;
        pub use pmig_sys::process::own_capabilities;
        #[allow(deprecated)]
        pub use pmig_sys::process::own_descriptor;
        pub use pmig_sys::process::pidfd_getfd;
        pub use pmig_sys::process::pidfd_info;
        pub use pmig_sys::process::pidfd_open;
        pub use pmig_sys::process::pidfd_send_signal;
        pub use pmig_sys::process::pidfd_wait;
        pub use pmig_sys::process::possible_cpus;
        pub use pmig_sys::process::set_cpus;
        pub use pmig_sys::process::set_io_priority;
        pub use pmig_sys::process::set_limit;
        pub use pmig_sys::process::set_scheduling;
        pub use pmig_sys::process::set_thread_groups;
        pub use pmig_sys::process::speculation;
        pub use pmig_sys::process::thread_open;
        pub use pmig_sys::process::PidfdInfo;
        pub use pmig_sys::process::Scheduling;
    }

    pub mod sysv {
        pub use pmig_sys::sysv::has_key;
        pub use pmig_sys::sysv::is_taken;
        pub use pmig_sys::sysv::message;
        pub use pmig_sys::sysv::queue;
        pub use pmig_sys::sysv::remove;
        pub use pmig_sys::sysv::segment;
        pub use pmig_sys::sysv::semaphores;
        pub use pmig_sys::sysv::set;
        pub use pmig_sys::sysv::Kind;
        pub use pmig_sys::sysv::Permissions;
        pub use pmig_sys::sysv::Queue;
        pub use pmig_sys::sysv::Segment;
        pub use pmig_sys::sysv::Semaphore;
        pub use pmig_sys::sysv::Set;
    }

    pub mod tun {
        pub use pmig_sys::tun::buffer;
        pub use pmig_sys::tun::device;
        pub use pmig_sys::tun::has_filter;
        pub use pmig_sys::tun::make;
        pub use pmig_sys::tun::network;
    }

    pub mod userfaultfd {
        pub use pmig_sys::userfaultfd::copy;
        pub use pmig_sys::userfaultfd::device;
        pub use pmig_sys::userfaultfd::events;
        pub use pmig_sys::userfaultfd::init_postcopy as begin_supplying;
        pub use pmig_sys::userfaultfd::init_write_tracking as begin_watching;
        pub use pmig_sys::userfaultfd::is_orphan;
        pub use pmig_sys::userfaultfd::supply;
        pub use pmig_sys::userfaultfd::wake;
        pub use pmig_sys::userfaultfd::watch;
        pub use pmig_sys::userfaultfd::zero;
        pub use pmig_sys::userfaultfd::Event;
    }
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod transport {
    pub use pmig_net::transport::address::ParsePeerError;
    pub use pmig_net::transport::address::PeerAddress;
    pub use pmig_net::transport::compression::compression_pays as packing_pays;
    pub use pmig_net::transport::compression::unpack;
    pub use pmig_net::transport::compression::Compressor as Packer;
    pub use pmig_net::transport::listen_gate::ClusterListener as Gate;
    pub use pmig_net::transport::memory::MemoryListener;
    pub use pmig_net::transport::memory::MemoryTransport;
    pub use pmig_net::transport::memory::Network;
    pub use pmig_net::transport::ssh::Ssh;
    pub use pmig_net::transport::ssh::SshTransport;
    pub use pmig_net::transport::tcp::TcpPort;
    pub use pmig_net::transport::tcp::TcpTransport;
    pub use pmig_net::transport::tls::TlsTransport;
    pub use pmig_net::transport::Caller;
    pub use pmig_net::transport::ConnectError;
    pub use pmig_net::transport::Connection;
    pub use pmig_net::transport::Listener;
    pub use pmig_net::transport::Transport;
}

#[deprecated(since = "0.3.0", note = "run `pmigctl --json` instead")]
pub mod trust {
    pub use pmig_net::trust::authority::Authority;
    pub use pmig_net::trust::authority::Member;
    pub use pmig_net::trust::invitation::Invitation;
    pub use pmig_net::trust::join::join;
    pub use pmig_net::trust::join::renew;
    pub use pmig_net::trust::join::JoinReply;
    pub use pmig_net::trust::join::JoinRequest;
    pub use pmig_net::trust::Trust;
    pub use pmig_net::trust::TrustError;
    pub use pmig_net::trust::DEFAULT_DIRECTORY;
}
