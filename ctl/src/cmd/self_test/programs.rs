// SPDX-License-Identifier: GPL-2.0
//! The programs of the self-test. Each sets up some state, pauses while it is saved and restored, and then checks it.

use anyhow::ensure;
use anyhow::Result;
use nix::errno::Errno;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;
use nix::sys::epoll::Epoll;
use nix::sys::epoll::EpollCreateFlags;
use nix::sys::epoll::EpollEvent;
use nix::sys::epoll::EpollFlags;
use nix::sys::eventfd::EventFd;
use nix::sys::signal;
use nix::sys::signal::SigEvent;
use nix::sys::signal::SigSet;
use nix::sys::signal::SigevNotify;
use nix::sys::signal::Signal;
use nix::sys::timer::Expiration;
use nix::sys::timer::Timer;
use nix::sys::timer::TimerSetTimeFlags;
use nix::time::ClockId;
use nix::unistd;
use std::fs;
use std::fs::File;
use std::hint::black_box;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::Write;
use std::net::TcpListener;
use std::net::TcpStream;
use std::net::UdpSocket;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::RwLock;
use std::thread;
use std::time::Duration;
use std::time::Instant;

type Pause<'a> = &'a dyn Fn() -> Result<()>;
type Program = fn(Pause<'_>) -> Result<()>;

pub(super) const PROGRAMS: [(&str, Program); 6] = [
    ("memory", memory),
    ("threads", threads),
    ("files", files),
    ("sockets", sockets),
    ("timers", timers),
    ("children", children),
];

fn expect(mut from: impl Read, bytes: &[u8], what: &str) -> Result<()> {
    let mut found = vec![0; bytes.len()];
    from.read_exact(&mut found)?;
    ensure!(found == bytes, "{what} has other data");
    Ok(())
}

fn memory(pause: Pause<'_>) -> Result<()> {
    let words = || (0..1u64 << 19).map(|index| index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let (heap, zeros, stack): (Vec<u64>, _, _) =
        (words().collect(), vec![0u8; 4 << 20], [0x5au8; 8192]);
    let memfd = File::from(pmig_sys::memory::memfd(c"self-test", false)?);
    memfd.write_all_at(b"shared", 1 << 20)?;
    black_box((&heap, &zeros, &stack));
    pause()?;
    ensure!(
        black_box(heap).into_iter().eq(words()),
        "the heap has changed"
    );
    ensure!(
        black_box(zeros) == vec![0; 4 << 20] && black_box(stack) == [0x5a; 8192],
        "the stack or untouched memory has changed"
    );
    (&memfd).seek(io::SeekFrom::Start(1 << 20))?;
    expect(&memfd, b"shared", "a memfd")
}

fn threads(pause: Pause<'_>) -> Result<()> {
    let (gate, is_over) = (RwLock::new(()), AtomicBool::new(false));
    let waits = || {
        let tid = unistd::gettid();
        gate.read().is_ok() && tid == unistd::gettid()
    };
    // It is frozen in the middle of integer and floating-point arithmetic.
    let computes = || {
        let (mut count, mut sum) = (0u64, 0f64);
        while !is_over.load(Ordering::Relaxed) {
            (count, sum) = (count + 1, sum + 0.5);
        }
        sum * 2.0 == count as f64
    };
    thread::scope(|scope| {
        let closed = gate.write();
        let all: Vec<_> = (0..8)
            .map(|_| scope.spawn(waits))
            .chain([scope.spawn(computes)])
            .collect();
        let paused = pause();
        is_over.store(true, Ordering::Relaxed);
        drop(closed);
        ensure!(
            all.into_iter().all(|one| one.join().unwrap_or(false)),
            "a thread has another TID or other registers"
        );
        paused
    })
}

fn files(pause: Pause<'_>) -> Result<()> {
    let mut named =
        Flock::lock(File::create("named")?, FlockArg::LockExclusive).map_err(|(_, errno)| errno)?;
    let (mut deleted, (reader, mut writer)) = (tempfile::tempfile_in(".")?, io::pipe()?);
    named.write_all(b"before ")?;
    deleted.write_all(b"deleted")?;
    writer.write_all(b"queued")?;
    let (epoll, counter) = (
        Epoll::new(EpollCreateFlags::empty())?,
        EventFd::from_value(7)?,
    );
    epoll.add(&counter, EpollEvent::new(EpollFlags::EPOLLIN, 42))?;
    pause()?;
    named.write_all(b"after")?;
    ensure!(
        fs::read("named")? == b"before after",
        "a file has another position"
    );
    let second = Flock::lock(File::open("named")?, FlockArg::LockSharedNonblock);
    ensure!(
        matches!(second, Err((_, Errno::EWOULDBLOCK))),
        "a lock is lost"
    );
    deleted.rewind()?;
    expect(deleted, b"deleted", "a deleted file")?;
    let mut events = [EpollEvent::empty()];
    ensure!(
        epoll.wait(&mut events, 0u8)? == 1 && events[0].data() == 42 && counter.read()? == 7,
        "epoll or an eventfd has lost an event"
    );
    expect(reader, b"queued", "a pipe")
}

fn sockets(pause: Pause<'_>) -> Result<()> {
    let (listener, (mut one, other), datagrams) = (
        TcpListener::bind("127.0.0.1:0")?,
        UnixStream::pair()?,
        UdpSocket::bind("127.0.0.1:0")?,
    );
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (mut server, _) = listener.accept()?;
    client.write_all(b"request")?;
    one.write_all(b"local")?;
    datagrams.send_to(b"datagram", datagrams.local_addr()?)?;
    pause()?;
    expect(other, b"local", "a unix socket")?;
    expect(&server, b"request", "a TCP connection")?;
    server.write_all(b"reply")?;
    expect(client, b"reply", "a TCP connection")?;
    TcpStream::connect(listener.local_addr()?)?.write_all(b"new")?;
    expect(listener.accept()?.0, b"new", "a new TCP connection")?;
    let mut bytes = [0; 8];
    ensure!(
        datagrams.recv(&mut bytes)? == 8 && &bytes == b"datagram",
        "a UDP socket has other data"
    );
    Ok(())
}

fn timers(pause: Pause<'_>) -> Result<()> {
    let (pending, periodic, begin) = (
        SigSet::from(Signal::SIGUSR2),
        SigSet::from(Signal::SIGALRM),
        Instant::now(),
    );
    pending.thread_block()?;
    periodic.thread_block()?;
    signal::raise(Signal::SIGUSR2)?;
    let event = SigEvent::new(SigevNotify::SigevSignal {
        signal: Signal::SIGALRM,
        si_value: 0,
    });
    let (mut timer, interval) = (
        Timer::new(ClockId::CLOCK_MONOTONIC, event)?,
        Duration::from_millis(50).into(),
    );
    timer.set(Expiration::Interval(interval), TimerSetTimeFlags::empty())?;
    pause()?;
    ensure!(
        pmig_sys::job::is_pending(libc::SIGUSR2),
        "a pending signal is lost"
    );
    let is_same = |found| matches!(found, Expiration::Interval(own) | Expiration::IntervalDelayed(_, own) if own == interval);
    ensure!(timer.get()?.is_some_and(is_same), "a POSIX timer is lost");
    (0..3).try_for_each(|_| periodic.wait().map(drop))?;
    ensure!(
        (Duration::from_millis(50)..Duration::from_secs(600)).contains(&begin.elapsed()),
        "the monotonic clock has jumped"
    );
    Ok(())
}

fn children(pause: Pause<'_>) -> Result<()> {
    let all = (0..3).map(|_| Command::new("sleep").arg("600").spawn());
    let (mut all, pid) = (all.collect::<io::Result<Vec<_>>>()?, unistd::getpid());
    let paused = pause();
    let end = |child: &mut std::process::Child| {
        Ok(child.kill().and_then(|()| child.wait())?.signal() == Some(libc::SIGKILL))
    };
    let ends: Vec<io::Result<bool>> = all.iter_mut().map(end).collect();
    ensure!(
        ends.into_iter().all(|one| one.unwrap_or(false)),
        "a child is lost, or its system call has returned"
    );
    ensure!(unistd::getpid() == pid, "the PID has changed");
    paused
}
