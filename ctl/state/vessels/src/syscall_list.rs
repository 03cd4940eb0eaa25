// SPDX-License-Identifier: GPL-2.0
//! Lists of system calls that a vessel executes.

use crate::abi;
use crate::abi::CHECK_EQUAL;
use crate::abi::CHECK_SUCCESS;
use crate::abi::SPAWN_PROCESS;
use crate::abi::SPAWN_THREAD;
use crate::confinement::Confinement;
use crate::confinement::WITHHELD;
use std::borrow::Cow;
use zerocopy::IntoBytes;

/// Size of an [`crate::abi::Entry`] in bytes.
pub(crate) const ENTRY_SIZE: usize = size_of::<abi::Entry>();

/// The index of an entry in its list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call(usize);

impl Call {
    pub fn index(self) -> usize {
        self.0
    }
}

/// An offset in a list's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Data(usize);

/// An argument of a system call.
#[derive(Debug, Clone, Copy)]
pub enum Argument {
    /// An integer or a vessel address.
    Value(u64),
    /// The address of data in the list.
    Data(Data),
    /// The result of an earlier call.
    Result(Call),
}

macro_rules! argument {
    ($($type:ty => $how:expr),* $(,)?) => {
        $(impl From<$type> for Argument {
            fn from(value: $type) -> Self {
                $how(value)
            }
        })*
    };
}
argument! {
    u64 => Argument::Value,
    u32 => |value: u32| Argument::Value(value.into()),
    i32 => |value: i32| Argument::Value(i64::from(value) as u64),
    i64 => |value: i64| Argument::Value(value as u64),
    usize => |value: usize| Argument::Value(value as u64),
    Data => Argument::Data,
    Call => Argument::Result,
}

/// Builds the arguments of a system call: `args![1, path, 3u64]`.
#[macro_export]
macro_rules! args {
    ($($argument:expr),* $(,)?) => {
        &[$($crate::syscall_list::Argument::from($argument)),*]
    };
}
pub use args;

/// What an entry does. It is formatted only for an error, because that costs as much as a system call.
#[derive(Debug)]
pub enum What {
    Text(Cow<'static, str>),
    /// A text, followed by the argument with this index.
    Argument(&'static str, usize),
    /// A verb, for the mapping whose address and length are the first two arguments.
    Mapping(&'static str),
}

impl<T: Into<Cow<'static, str>>> From<T> for What {
    fn from(text: T) -> Self {
        Self::Text(text.into())
    }
}

/// The condition on a call's result for the list to continue.
#[derive(Debug, Clone, Copy)]
enum Check {
    Nothing,
    Success,
    Equal(i64),
}

#[derive(Debug)]
struct Entry {
    number: u32,
    arguments: [Argument; 6],
    check: Check,
    what: What,
}

/// A sequence of system calls, with the data that they refer to.
#[derive(Debug, Default)]
pub struct List {
    entries: Vec<Entry>,
    data: Vec<u8>,
    /// Whether a confined vessel executes its `capset` calls as they are.
    has_all_capabilities: bool,
}

impl List {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Lets it put any capability into effect, also in a confined vessel.
    pub fn allow_all_capabilities(&mut self) {
        self.has_all_capabilities = true;
    }

    /// Takes the [`WITHHELD`] capabilities out of the effective set of each `capset`. `data` is a copy of its own.
    fn withhold_capabilities(&self, data: &mut [u8]) {
        for entry in self
            .entries
            .iter()
            .filter(|one| libc::c_long::from(one.number) == libc::SYS_capset)
        {
            let Argument::Data(Data(start)) = entry.arguments[1] else {
                continue;
            };
            // The high word follows the low words of all three sets.
            for (offset, mask) in [0, 1, 2, 3, 12, 13, 14, 15]
                .into_iter()
                .zip(WITHHELD.to_le_bytes())
            {
                data[start + offset] &= !mask;
            }
        }
    }

    /// Returns the size of the encoded list in bytes.
    pub fn size(&self) -> usize {
        self.entries.len() * ENTRY_SIZE + self.data.len()
    }

    /// Returns the description of the entry at `index`.
    pub fn what(&self, index: usize) -> String {
        let Some(entry) = self.entries.get(index) else {
            return String::new();
        };
        let value = |index: usize| match entry.arguments.get(index) {
            Some(Argument::Value(value)) => *value,
            _ => 0,
        };
        match &entry.what {
            What::Text(text) => text.to_string(),
            What::Argument(text, index) => format!("{text} {}", value(*index)),
            What::Mapping(verb) => format!(
                "{verb} mapping {:x}-{:x}",
                value(0),
                value(0).saturating_add(value(1))
            ),
        }
    }

    /// Adds bytes that calls can refer to.
    pub fn data(&mut self, bytes: &[u8]) -> Data {
        let place = Data(self.data.len());
        self.data.extend_from_slice(bytes);
        self.data.resize(self.data.len().next_multiple_of(8), 0);
        place
    }

    /// Adds a zeroed output buffer.
    pub fn room(&mut self, size: usize) -> Data {
        self.data(&vec![0; size])
    }

    /// Adds a NUL-terminated path.
    pub fn path(&mut self, path: &[u8]) -> Data {
        let mut bytes = path.to_vec();
        bytes.push(0);
        self.data(&bytes)
    }

    /// Adds 64-bit words.
    pub fn words(&mut self, words: &[u64]) -> Data {
        self.data(words.as_bytes())
    }

    fn push(&mut self, what: What, number: u32, arguments: &[Argument], check: Check) -> Call {
        let mut all = [Argument::Value(0); 6];
        for (to, from) in all.iter_mut().zip(arguments) {
            *to = *from;
        }
        self.entries.push(Entry {
            number,
            arguments: all,
            check,
            what,
        });
        Call(self.entries.len() - 1)
    }

    /// Appends a system call that must succeed.
    pub fn call(
        &mut self,
        what: impl Into<What>,
        number: libc::c_long,
        arguments: &[Argument],
    ) -> Call {
        self.push(what.into(), number as u32, arguments, Check::Success)
    }

    /// Appends a system call that may fail.
    pub fn attempt(
        &mut self,
        what: impl Into<What>,
        number: libc::c_long,
        arguments: &[Argument],
    ) -> Call {
        self.push(what.into(), number as u32, arguments, Check::Nothing)
    }

    /// Appends a system call that must return `expected`.
    pub fn expect(
        &mut self,
        what: impl Into<What>,
        number: libc::c_long,
        arguments: &[Argument],
        expected: u64,
    ) -> Call {
        self.push(
            what.into(),
            number as u32,
            arguments,
            Check::Equal(expected as i64),
        )
    }

    /// Appends a `clone3` of a process with this PID, or any PID if 0. `slot` is the vessel address of its slot.
    pub(crate) fn spawn_process(
        &mut self,
        clone_arguments: Data,
        size: usize,
        slot: u64,
        pid: u32,
    ) -> Call {
        let what = format!("create process {pid}").into();
        let arguments = args![clone_arguments, size, slot];
        let check = match pid {
            0 => Check::Success,
            pid => Check::Equal(pid.into()),
        };
        self.push(what, SPAWN_PROCESS, arguments, check)
    }

    /// Appends a `clone3` of a thread with the TID `tid`. `slot` is the vessel address of its slot.
    pub(crate) fn spawn(
        &mut self,
        clone_arguments: Data,
        size: usize,
        slot: u64,
        tid: u32,
    ) -> Call {
        let what = format!("create thread {tid}").into();
        let arguments = args![clone_arguments, size, slot];
        self.push(what, SPAWN_THREAD, arguments, Check::Equal(tid.into()))
    }

    /// Splits the list into pieces that fit into the arena. Entries must refer neither to data nor to each other.
    pub fn split(self) -> Vec<List> {
        const MAX_ENTRIES: usize = 16384;
        debug_assert!(self.data.is_empty());
        if self.len() <= MAX_ENTRIES {
            return vec![self];
        }
        let mut pieces = vec![List::new()];
        for entry in self.entries {
            match pieces.last_mut().filter(|piece| piece.len() < MAX_ENTRIES) {
                Some(piece) => piece.entries.push(entry),
                None => {
                    let mut piece = List::new();
                    piece.entries.push(entry);
                    pieces.push(piece);
                }
            }
        }
        pieces
    }

    /// Returns the vessel address of `data` if the list is placed at `address`.
    pub fn address_of(&self, data: Data, address: u64) -> u64 {
        address + (self.entries.len() * ENTRY_SIZE + data.0) as u64
    }

    /// Appends the `process_vm_readv` or `process_vm_writev` of `size` bytes at `address` in the vessel. Returns the local
    /// `struct iovec`, whose base is known only once the list is complete.
    pub fn access_memory(&mut self, call: libc::c_long, address: u64, size: usize) -> Data {
        let size = size as u64;
        let (local, remote) = (self.words(&[0, size]), self.words(&[address, size]));
        let pid = self.call("get the PID", libc::SYS_getpid, &[]);
        self.expect(
            "access the program's data",
            call,
            args![pid, local, 1, remote, 1, 0],
            size,
        );
        local
    }

    /// Overwrites a word in the data, such as a pointer to other data.
    pub fn set_word(&mut self, data: Data, offset: usize, word: u64) {
        let start = data.0 + offset;
        if let Some(place) = self.data.get_mut(start..start + 8) {
            place.copy_from_slice(&word.to_le_bytes());
        }
    }

    /// Encodes the list for the vessel address `address`: entries as in [`crate::abi::Entry`], then data.
    pub(crate) fn encode(&self, address: u64, confinement: Option<&Confinement>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.size());
        for entry in &self.entries {
            let (check, expected) = match entry.check {
                Check::Nothing => (0, 0),
                Check::Success => (CHECK_SUCCESS, 0),
                Check::Equal(expected) => (CHECK_EQUAL, expected),
            };
            let mut flags = check;
            let mut numbers = [0u64; 6];
            for (index, argument) in entry.arguments.iter().enumerate() {
                let number = match *argument {
                    Argument::Value(value) => confinement
                        .map_or(value, |own| own.argument(entry.number.into(), index, value)),
                    Argument::Data(data) => self.address_of(data, address),
                    Argument::Result(call) => {
                        flags |= 1 << index;
                        call.0 as u64
                    }
                };
                if let Some(place) = numbers.get_mut(index) {
                    *place = number;
                }
            }
            bytes.extend_from_slice([entry.number, flags].as_bytes());
            bytes.extend_from_slice(numbers.as_bytes());
            bytes.extend_from_slice([expected, 0].as_bytes());
        }
        bytes.extend_from_slice(&self.data);
        if confinement.is_some() && !self.has_all_capabilities {
            self.withhold_capabilities(&mut bytes[self.entries.len() * ENTRY_SIZE..]);
        }
        bytes
    }
}

/// The results of a list.
#[derive(Debug, Default)]
pub struct CallResults {
    /// The results of the entries that were executed.
    pub(crate) results: Vec<i64>,
    /// The list's data afterwards.
    pub(crate) data: Vec<u8>,
    /// Number of entries executed as expected.
    pub(crate) completed: usize,
}

impl CallResults {
    /// Returns the result of `call`, or 0 if it was not reached.
    pub fn of(&self, call: Call) -> i64 {
        self.results.get(call.0).copied().unwrap_or(0)
    }

    /// Returns the two 32-bit integers at `data`, such as the fds of a pipe.
    pub fn two(&self, data: Data) -> [u32; 2] {
        let (one, other) = self.bytes(data, 8).split_at_checked(4).unwrap_or_default();
        let number = |bytes: &[u8]| {
            let bytes = bytes.first_chunk::<4>();
            bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes))
        };
        [number(one), number(other)]
    }

    /// Returns `length` bytes at `data`.
    pub fn bytes(&self, data: Data, length: usize) -> &[u8] {
        self.data.get(data.0..data.0 + length).unwrap_or(&[])
    }
}
