// SPDX-License-Identifier: GPL-2.0
//! The verdicts for a model of a glibc program, and for this machine's own glibc.

use super::*;
use crate::cpu_models::Model;
use crate::cpu_models::MODELS;
use pmig_image::file::OpenFile;
use pmig_image::thread::RegisterSet;
use pmig_wire::thread::Registers;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::thread::NOTE_XSTATE;
use std::mem::offset_of;
use std::os::unix::fs::FileExt;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use zerocopy::FromZeros;

const HASWELL: &Model = &MODELS[0];
const SKYLAKE: &Model = &MODELS[1];
const ICE_LAKE: &Model = &MODELS[2];
const SAPPHIRE_RAPIDS: &Model = &MODELS[3];
const ZEN_2: &Model = &MODELS[4];
const ZEN_3: &Model = &MODELS[5];
const ZEN_4: &Model = &MODELS[6];

/// The mappings of a [`Program`], as offsets in its memory.
const PART: usize = 4096;
const LOADER: usize = 0;
const DATA: usize = PART;
const LIBC_HEADER: usize = 2 * PART;
const LIBC: usize = 3 * PART;
const LIBRARY: usize = 4 * PART;
const STACK_TOP: usize = 5 * PART;
/// The size words of lazy binding and of TLS descriptors, and the trampoline of the latter.
const BIND_SIZE: usize = DATA + 1024;
const TLS_SIZE: usize = DATA + 2048;
const TLS_TRAMPOLINE: usize = LOADER + 256;
/// Where a trampoline has its `XSAVE`, and where its call returns.
const SAVE: usize = 18;
const RETURN: usize = 28;

const XSAVE: &[u8] = b"\x0f\xae\x64\x24\x40";
const XSAVEC: &[u8] = b"\x0f\xc7\x64\x24\x40";
/// vpaddb with ymm, vpaddd and vpaddb with zmm, vpaddd with ymm16, kmovb, xbegin, rdpkru
const VECTOR_CODE: &[u8] = b"\xc5\xfd\xfc\xc1\x62\xf1\x7d\x48\xfe\xc1\x62\xf1\x7d\x48\xfc\xc1\
    \x62\xe1\x7d\x20\xfe\xc0\xc5\xf9\x92\xc8\xc7\xf8\0\0\0\0\x0f\x01\xee";

/// Adds a mapping of the file at `path`, or an anonymous one.
fn map(tree: &mut Tree, range: Range<u64>, flags: u64, path: &str) {
    // The cache outlives a test.
    static INODE: AtomicU64 = AtomicU64::new(1);
    let mut mapping = Vma::new_zeroed();
    (mapping.start, mapping.end) = (range.start.into(), range.end.into());
    (mapping.flags, mapping.offset) = ((flags | vma::READ).into(), range.start.into());
    if !path.is_empty() {
        let known = tree.files.iter().position(|one| one.display() == path);
        mapping
            .file
            .set(known.unwrap_or(tree.files.len()) as u32 + 1);
        if known.is_none() {
            let mut file = pmig_wire::file::File::new_zeroed();
            file.id = mapping.file;
            file.inode.set(INODE.fetch_add(1, Ordering::Relaxed));
            let path = path.into();
            tree.files.push(OpenFile { file, path });
        }
    }
    tree.processes[0].vmas.push(mapping);
}

fn verdict(tree: &Tree, here: &CpuFacts, there: &CpuFacts) -> Vec<String> {
    let found = check(tree, here, there).expect("readable");
    let text = |one: &Found| format!("{}: {}", one.obstacle.code, one.object);
    found.iter().map(text).collect()
}

/// A process that has started on some CPU, laid out in the memory of this one.
struct Program {
    tree: Tree,
    base: u64,
    memory: File,
}

impl Program {
    /// `is_tuned` stands for [`glibc::BASELINE`].
    fn start(cpu: &Model, is_tuned: bool) -> Self {
        let base = (vec![0x90u8; 7 * PART].leak().as_ptr() as u64).next_multiple_of(64);
        let mut tree = Tree::from(Image::empty(std::process::id()));
        for (offset, flags, path) in [
            (LOADER, vma::EXEC, "/lib64/ld-linux-x86-64.so.2"),
            (DATA, 0, "/lib64/ld-linux-x86-64.so.2"),
            (LIBC_HEADER, 0, "/lib/libc.so.6"),
            (LIBC, vma::EXEC, "/lib/libc.so.6"),
            (LIBRARY, vma::EXEC, "/lib/libother.so"),
            (STACK_TOP, vma::WRITE, ""),
        ] {
            let start = base + offset as u64;
            map(&mut tree, start..start + PART as u64, flags, path);
        }
        tree.processes[0].auxv = [libc::AT_BASE, base].map(u64::to_le_bytes).concat();
        let memory = File::options()
            .read(true)
            .write(true)
            .open("/proc/self/mem");
        let memory = memory.expect("its own memory");
        let program = Self { tree, base, memory };
        program.trampoline(LOADER, BIND_SIZE, 0x800ee, XSAVE);
        program.trampoline(TLS_TRAMPOLINE, TLS_SIZE, 0xe00ef, XSAVEC);
        program.put(LIBC, VECTOR_CODE);
        program.set_isa_needed(1);

        let mut words = [0u32; 88];
        // Model 0x55, stepping 4, and SSE2.
        words[..6].copy_from_slice(&[1, 0x16, 6, 0x55, 4, 0x50654]);
        (words[8], words[12]) = (1 << 26, 1 << 26);
        let disabled = [0, 0xd003_0800, 0, 2].map(|bits| if is_tuned { bits } else { 0 });
        for (leaf, word) in [7, 14, 23, 29].into_iter().enumerate() {
            (words[word], words[word + 4]) = (cpu.cpuid[leaf], cpu.cpuid[leaf] & !disabled[leaf]);
        }
        program.put(
            BIND_SIZE - 4 * words.len(),
            &words.map(u32::to_le_bytes).concat(),
        );
        for (word, components) in [(BIND_SIZE, 0x800ee), (TLS_SIZE, 0xe00ef)] {
            program.put(
                word,
                &frame_end(cpu, components)
                    .next_multiple_of(64)
                    .to_le_bytes(),
            );
        }
        program
    }

    fn trampoline(&self, offset: usize, size_word: usize, components: u32, save: &[u8]) {
        let displacement = (size_word as i32 - offset as i32 - 7).to_le_bytes();
        // sub, a store, the mask, the save, a call and xrstor
        let code: [&[u8]; 8] = [
            b"\x48\x2b\x25",
            &displacement,
            b"\x48\x89\x04\x24\xb8",
            &components.to_le_bytes(),
            b"\x31\xd2",
            save,
            b"\xe8\0\0\0\0",
            b"\x0f\xae\x6c\x24\x40",
        ];
        self.put(offset, &code.concat());
    }

    /// Gives libc an ELF header, one `PT_NOTE` and this property.
    fn set_isa_needed(&self, levels: u32) {
        let mut words = [0u32; 38];
        words[..2].copy_from_slice(&[0x464c_457f, 0x102]);
        (words[8], words[13], words[14]) = (64, 56 << 16, 1);
        (words[16], words[18], words[24], words[28]) = (4, 120, 32, 8);
        words[30..37].copy_from_slice(&[4, 16, 5, 0x55_4e47, 0xc000_8002, 4, levels]);
        self.put(LIBC_HEADER, &words.map(u32::to_le_bytes).concat());
    }

    /// Sets a general register of the frozen thread.
    fn set_register(&mut self, register: usize, value: i64) {
        let general = &mut self.tree.processes[0].threads[0].registers[0].bytes;
        general[register..][..8].copy_from_slice(&value.to_le_bytes());
    }

    fn put(&self, offset: usize, bytes: &[u8]) {
        let written = self.memory.write_all_at(bytes, self.base + offset as u64);
        written.expect("written");
    }

    fn word(&self, offset: usize) -> u64 {
        let mut word = [0; 8];
        let read = self
            .memory
            .read_exact_at(&mut word, self.base + offset as u64);
        read.map(|()| u64::from_le_bytes(word)).expect("read")
    }

    /// Freezes it at an offset, with these XSAVE components in use.
    fn freeze(&mut self, offset: usize, components: u64) {
        let mut general = vec![0; size_of::<libc::user_regs_struct>()];
        for (register, value) in [
            (offset_of!(libc::user_regs_struct, rip), offset),
            (offset_of!(libc::user_regs_struct, rsp), STACK_TOP),
        ] {
            general[register..][..8].copy_from_slice(&(self.base + value as u64).to_le_bytes());
        }
        let extended = [&[0; 512][..], &components.to_le_bytes()].concat();
        let set = |(note, bytes)| {
            let mut registers = Registers::new_zeroed();
            registers.note.set(note);
            RegisterSet { registers, bytes }
        };
        let sets = [(NOTE_PRSTATUS, general), (NOTE_XSTATE, extended)];
        self.tree.processes[0].threads[0].registers = sets.map(set).into();
        self.set_register(offset_of!(libc::user_regs_struct, orig_rax), -1);
    }

    fn generate_code(mut self) -> Self {
        self.tree.processes[0].vmas[4].file.set(0);
        self
    }

    fn verdict(&self, here: &Model, there: &Model) -> Vec<String> {
        let thread = format!("thread {} ", std::process::id());
        let all = verdict(&self.tree, &here.facts(), &there.facts());
        all.iter().map(|text| text.replace(&thread, "")).collect()
    }

    fn arrive(&self, from: &Model, to: &Model) -> io::Result<()> {
        let own = ProcMem(std::process::id());
        grow_loader_frames(&self.tree, &from.facts(), &to.facts(), &own)
    }
}

/// Stands in for a vessel.
struct ProcMem(u32);

impl Vessels for ProcMem {
    fn tid(&self, _: usize) -> Option<u32> {
        Some(self.0)
    }

    fn read_word(&self, _: usize, address: u64) -> io::Result<u64> {
        Ok(arch::word(&read(self.0, address..address + 8)?, 0).expect("a word"))
    }

    fn write_word(&self, _: usize, _: &Vma, address: u64, word: u64) -> io::Result<()> {
        let memory = File::options()
            .write(true)
            .open(procfs::path::mem(self.0))?;
        memory.write_all_at(&word.to_le_bytes(), address)
    }
}

/// Returns the end of what `XSAVE` writes in the frame of a trampoline.
fn frame_end(cpu: &Model, components: u64) -> u64 {
    let saved = cpu
        .components
        .iter()
        .filter(|one| components >> one.0 & 1 != 0);
    0x40 + u64::from(saved.fold(576u32, |end, (_, offset, size)| end.max(offset + size)))
}

#[test]
fn the_manual_has_the_verdict_for_each_pair_of_servers() {
    let names = MODELS.map(|model| model.name).join(" | ");
    let mut table = format!("| from, to | {names} |\n{}|\n", "|---".repeat(9));
    for here in &MODELS {
        let generating = Program::start(here, false).generate_code();
        let programs = [
            ("glibc", Program::start(here, false)),
            ("tunable", Program::start(here, true)),
        ];
        table += &format!("| {} |", here.name);
        for there in &MODELS {
            let moves = |one: &&(_, Program)| one.1.verdict(here, there).is_empty();
            let found = generating.verdict(here, there);
            let verdict = match found.first() {
                None => "all",
                Some(text) if text.starts_with("cpu-state") => "no JIT",
                _ => programs.iter().find(moves).map_or("no", |one| one.0),
            };
            table += &format!(" {verdict} |");
        }
        table += "\n";
    }
    let manual = include_str!("../../../../../docs/cpus.md");
    assert!(manual.contains(&table), "{table}");
}

#[test]
fn a_glibc_program_can_return_from_any_server() {
    for home in &MODELS {
        let program = Program::start(home, false);
        for host in &MODELS {
            let found = program.verdict(host, home);
            assert_eq!(found, [""; 0], "from {} to {}", host.name, home.name);
        }
    }
}

#[test]
fn a_refusal_names_what_may_have_been_chosen() {
    assert_eq!(
        Program::start(ZEN_4, false).verdict(ZEN_4, HASWELL),
        [
            "cpu-features: xsavec in /lib64/ld-linux-x86-64.so.2",
            "cpu-features: avx512bw, avx512dq, avx512f, avx512vl in /lib/libc.so.6"
        ]
    );
    // Another library can have asked the CPU during the visit.
    let visitor = Program::start(ZEN_3, false);
    visitor.put(LIBRARY, &VECTOR_CODE[..10]);
    let found = visitor.verdict(ZEN_4, ZEN_3);
    assert_eq!(found, ["cpu-features: avx512f in /lib/libother.so"]);
    // Without the loader's table nothing is ruled out.
    let unknown = Program::start(ZEN_3, false);
    unknown.put(DATA, &[0; 1024]);
    assert!(unknown.verdict(ZEN_4, ZEN_3)[0].ends_with("avx512vl in /lib/libc.so.6"));
    let found = Program::start(ZEN_4, false)
        .generate_code()
        .verdict(ZEN_4, SAPPHIRE_RAPIDS);
    let expected = "cpu-features: clzero, mwaitx, rdpru, sse4a in code generated at run time";
    assert_eq!(found[0], expected);
}

#[test]
fn the_frames_of_the_loader_hold_the_registers_of_each_server() {
    for home in &MODELS {
        for host in &MODELS {
            let program = Program::start(home, false);
            let before = [BIND_SIZE, TLS_SIZE].map(|word| program.word(word));
            program.arrive(home, host).expect("raised");
            let after = [BIND_SIZE, TLS_SIZE].map(|word| program.word(word));
            let needed = [frame_end(host, 0x800ee), frame_end(host, 0xe00ef)];
            for (index, size) in after.into_iter().enumerate() {
                let least = needed[index].max(before[index]);
                assert!((least..least + 192).contains(&size) && size.is_multiple_of(64));
            }
        }
    }
    // A program that has started without XSAVE must not begin to use it.
    let program = Program::start(HASWELL, false);
    program.put(BIND_SIZE, &[0; 8]);
    program.arrive(HASWELL, SKYLAKE).expect("raised");
    assert_eq!(
        [BIND_SIZE, TLS_SIZE].map(|word| program.word(word)),
        [0, 2880]
    );
}

#[test]
fn the_loader_is_left_alone_unless_it_saves_more() {
    for (here, there) in [(ZEN_2, ZEN_3), (SKYLAKE, ICE_LAKE), (ZEN_4, HASWELL)] {
        let program = Program::start(here, true);
        // This would fail the restore if it were read.
        program.put(TLS_SIZE, &u64::MAX.to_le_bytes());
        let before = program.word(BIND_SIZE);
        program.arrive(here, there).expect("not read");
        assert_eq!(program.word(BIND_SIZE), before);
    }
    // Only TLS descriptors save AMX.
    let program = Program::start(ICE_LAKE, false);
    let before = program.word(BIND_SIZE);
    program.arrive(ICE_LAKE, SAPPHIRE_RAPIDS).expect("raised");
    assert_eq!(program.word(BIND_SIZE), before);
    assert!(program.word(TLS_SIZE) > 11008);
}

#[test]
fn tunables_do_not_limit_a_glibc_for_x86_64_v4() {
    let program = Program::start(ZEN_4, true);
    program.set_isa_needed(0b111);
    assert_eq!(program.verdict(ZEN_4, ZEN_3), [""; 0]);
    let expected = ["cpu-features: avx512bw, avx512dq, avx512f, avx512vl in /lib/libc.so.6"];
    program.set_isa_needed(0b1111);
    assert_eq!(program.verdict(ZEN_4, ZEN_3), expected);
    program.put(LIBC_HEADER, &[0; 4]);
    assert_eq!(program.verdict(ZEN_4, ZEN_3), expected);
}

#[test]
fn generated_code_may_have_an_xsave_buffer() {
    let program = Program::start(HASWELL, false).generate_code();
    let expected = "cpu-state: code generated at run time may have too small an XSAVE buffer";
    assert_eq!(program.verdict(HASWELL, SKYLAKE), [expected]);
    assert_eq!(program.verdict(ZEN_2, ZEN_3), [""; 0]);
    // An intermediate host with XSAVEC does not enlarge it.
    let (here, there) = (ZEN_3.facts(), ZEN_4.facts());
    assert!(may_overflow(&here, &there, true) && !may_overflow(&here, &there, false));
}

#[test]
fn code_is_searched_in_chunks_and_up_to_a_cap() {
    let model = Program::start(HASWELL, false);
    let pid = std::process::id();
    let trampoline = read(pid, model.base..model.base + 33).expect("read");
    let mut bytes = vec![0x90; 2 * CHUNK + PART];
    // Each lies across the end of a chunk.
    bytes[CHUNK - 9..][..33].copy_from_slice(&trampoline);
    bytes[2 * CHUNK..][..4].copy_from_slice(&VECTOR_CODE[..4]);
    let start = bytes.as_ptr() as u64;
    let mut tree = Tree::from(Image::empty(pid));
    map(
        &mut tree,
        start..start + bytes.len() as u64,
        vma::EXEC,
        "/large",
    );
    let code = Code::of(
        &tree,
        pid,
        &tree.processes[0].vmas[0],
        &Cache::default(),
        &|_| true,
    );
    let code = code.expect("readable").expect("a file");
    let saves: Vec<_> = code.trampolines.iter().map(|one| one.save).collect();
    assert_eq!(saves, [(CHUNK - 9 + SAVE) as u64]);
    let all = code.instructions.as_ref().expect("decoded");
    assert!(all.use_flag("avx2") && !all.has_other_save && !code.may_save);
    drop(std::hint::black_box(bytes));

    tree.processes[0].vmas[0].end.set(start + (1 << 40));
    tree.processes[0].process.executable.set(1);
    let (here, there) = (HASWELL.facts(), SKYLAKE.facts());
    let expected = format!("cpu-state: process {pid} has more than 8 GiB of code to search");
    assert_eq!(verdict(&tree, &here, &there), [expected.as_str()]);
    assert!(grow_loader_frames(&tree, &here, &there, &ProcMem(pid)).is_err());
    // A static program has no TLS descriptors, so only the search for its own XSAVE needs it.
    let (here, there) = (ICE_LAKE.facts(), SAPPHIRE_RAPIDS.facts());
    assert_eq!(verdict(&tree, &here, &there), [expected]);
    grow_loader_frames(&tree, &here, &there, &ProcMem(pid)).expect("not read");
}

#[test]
fn a_buffer_that_cannot_be_raised_is_refused() {
    let program = Program::start(HASWELL, false);
    program.put(LIBRARY, XSAVE);
    let expected = "cpu-state: /lib/libother.so may have too small an XSAVE buffer";
    assert_eq!(program.verdict(HASWELL, SKYLAKE), [expected]);
    assert_eq!(program.verdict(SKYLAKE, HASWELL), [""; 0]);
    assert_eq!(program.verdict(ZEN_2, ZEN_3), [expected]);
    assert_eq!(program.verdict(ZEN_3, ZEN_4), [expected]);
    assert_eq!(program.verdict(ZEN_3, ICE_LAKE), [expected]);

    // Only the loader's trampolines are raised.
    let program = Program::start(HASWELL, false);
    program.trampoline(LIBRARY, BIND_SIZE, 0xee, XSAVE);
    assert_eq!(program.verdict(HASWELL, SKYLAKE), [expected]);

    let mut program = Program::start(HASWELL, false);
    program.put(TLS_SIZE, &u64::MAX.to_le_bytes());
    program.freeze(LIBC, 0);
    let pid = std::process::id();
    let expected = format!("cpu-state: the loader of process {pid} is unknown");
    assert_eq!(program.verdict(HASWELL, SKYLAKE), [expected]);
    assert!(program.arrive(HASWELL, SKYLAKE).is_err());
    assert_eq!(program.word(TLS_SIZE), u64::MAX);
}

#[test]
fn a_frame_of_the_loader_that_is_in_use_is_refused() {
    let expected = ["cpu-state: seems to be in the dynamic linker"];
    let mut program = Program::start(HASWELL, false);
    program.freeze(LOADER + SAVE, 0);
    assert_eq!(program.verdict(HASWELL, SKYLAKE), expected);
    assert_eq!(program.verdict(ZEN_2, ZEN_3), [""; 0]);
    program.freeze(LOADER + RETURN, 0);
    assert_eq!(program.verdict(HASWELL, SKYLAKE), [""; 0]);
    assert_eq!(program.verdict(SKYLAKE, ICE_LAKE), expected);
    program.freeze(LIBC, 0);
    assert_eq!(program.verdict(HASWELL, SKYLAKE), [""; 0]);

    // XSAVEC has recorded MPX, on which the XRSTOR of a later CPU faults.
    let caller = program.base + (TLS_TRAMPOLINE + RETURN) as u64;
    program.put(STACK_TOP + 56, &caller.to_le_bytes());
    let header = [2, 1 << 63 | 0xef, 0, 0, 0, 0, 0, 0]
        .map(u64::to_le_bytes)
        .concat();
    program.put(STACK_TOP + 64 + 0x40 + 512, &header);
    assert_eq!(program.verdict(SKYLAKE, ICE_LAKE), expected);
    assert_eq!(program.verdict(HASWELL, SKYLAKE), [""; 0]);

    // The frame is stale if the thread waits in a call that the loader does not make.
    const ERESTARTSYS: i64 = -512;
    for (number, second, is_refused) in [
        (libc::SYS_read, 0, false),
        (libc::SYS_futex, libc::FUTEX_WAIT_BITSET, false),
        (
            libc::SYS_futex,
            libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG,
            true,
        ),
    ] {
        program.set_register(offset_of!(libc::user_regs_struct, orig_rax), number);
        program.set_register(offset_of!(libc::user_regs_struct, rsi), second.into());
        program.set_register(offset_of!(libc::user_regs_struct, rax), ERESTARTSYS);
        assert_eq!(
            program.verdict(SKYLAKE, ICE_LAKE).len(),
            usize::from(is_refused)
        );
    }
}

#[test]
fn signal_frames_and_registers_must_fit() {
    let mut program = Program::start(HASWELL, false);
    program.freeze(LIBC, 0x207);
    let frame = |components: u64, size: u64| {
        let words = [u64::from_le_bytes(*b"SXPF\0\0\0\0"), components, size];
        program.put(STACK_TOP + 64 + 464, &words.map(u64::to_le_bytes).concat());
        program.verdict(ZEN_4, HASWELL)
    };
    assert_eq!(
        frame(0x2e7, 2440),
        ["cpu-state: seems to be in a signal handler"]
    );
    // It was in the handler when it left.
    assert_eq!(frame(7, 832), [""; 0]);

    program.freeze(LIBC, 0xa7);
    let found = program.verdict(ZEN_4, HASWELL);
    assert_eq!(
        found,
        ["cpu-state: uses registers that the destination lacks"]
    );

    program.freeze(LIBC, 7);
    for (size, count) in [(2048, 1), (8192, 0)] {
        program.tree.processes[0].threads[0]
            .thread
            .altstack_size
            .set(size);
        let expected = vec!["cpu-state: has too small an alternate signal stack"; count];
        assert_eq!(program.verdict(HASWELL, SAPPHIRE_RAPIDS), expected);
    }
}

/// A real `cat`, which ends with its input.
fn start_cat(tunables: &str) -> (Child, Tree) {
    let mut command = Command::new("cat");
    command.env_clear().envs(tunables.split_once('='));
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.expect("cat");
    echo(&mut child);
    let pid = child.id();
    let mut tree = Tree::from(Image::empty(pid));
    tree.processes[0].auxv = std::fs::read(procfs::path::of(pid, "auxv")).expect("auxv");
    let maps = std::fs::read_to_string(procfs::path::of(pid, "maps")).expect("maps");
    for (line, one) in maps.lines().zip(procfs::maps::parse(&maps)) {
        let flags = if line.contains(" r-xp ") {
            vma::EXEC
        } else {
            0
        };
        if one.name.starts_with('/') {
            map(&mut tree, one.range.clone(), flags, one.name);
        } else {
            map(&mut tree, one.range.clone(), 0, "");
        }
    }
    (child, tree)
}

fn echo(cat: &mut Child) {
    io::Write::write_all(cat.stdin.as_mut().expect("a pipe"), b"x").expect("written");
    let mut byte = [0];
    let read = cat.stdout.as_mut().expect("a pipe").read_exact(&mut byte);
    assert_eq!(read.map(|()| byte).expect("read"), *b"x");
}

#[test]
fn the_real_glibc_is_understood() {
    let mut own = CpuFacts::read(&std::fs::read_to_string("/proc/cpuinfo").expect("cpuinfo"));
    own.features.insert("of_tomorrow".to_owned());
    let (mut cat, tree) = start_cat(glibc::BASELINE);
    // Where it has started, and after a visit to each server.
    for here in MODELS.iter().map(Model::facts).chain([own.clone()]) {
        assert_eq!(
            verdict(&tree, &here, &HASWELL.facts()),
            [""; 0],
            "{}",
            here.model
        );
    }
    let (image, pid) = (&tree.processes[0], cat.id());
    let cache = Cache::default();
    let loader = Checker::new(&tree, &own, &own, false, &cache).loader(image, pid);
    let loader = loader.expect("readable").expect("known");
    // The guests write to them, which takes a vessel.
    assert!(!loader.trampolines.is_empty() && loader.isa_needed.is_some());
    assert!(cat.wait().expect("it ends").success());

    let (mut cat, tree) = start_cat("");
    let is_named = verdict(&tree, &own, &HASWELL.facts())
        .concat()
        .contains("avx512f");
    assert_eq!(is_named, own.features.contains("avx512f"));
    assert!(cat.wait().expect("it ends").success());
}
