# SPDX-License-Identifier: GPL-2.0
#
# kmod/wire/src/netlink.rs defines the same family in Rust; kmod/wire/tests/specification.rs keeps the two in sync.
---
name: pmig
protocol: genetlink
doc: >-
  Migrates running processes between hosts. Every request needs CAP_SYS_ADMIN in the initial user namespace, and all but
  hello and status need CAP_SYS_PTRACE too. A session is owned by the socket that created it and takes requests only
  from that socket, except for send-pages and receive-pages. When the socket closes, a source session thaws its tasks
  and a destination session kills its vessels. A committed session instead waits for another socket to adopt it.
  PIDs are those of the caller's PID namespace, and it sees only the sessions that were opened there.

definitions:
  -
    name: role
    type: enum
    doc: Which side of a migration a session is.
    entries:
      -
        name: source
        value: 1
        doc: The process leaves this host.
      -
        name: destination
        value: 2
        doc: Vessels on this host become the process.
  -
    name: session-state
    type: enum
    doc: The state of a session.
    entries:
      -
        name: open
        value: 1
        doc: Nothing is frozen.
      -
        name: frozen
        value: 2
        doc: Tasks are parked. If the owner closes its socket, they are thawed (source) or killed (destination).
      -
        name: committed
        value: 3
        doc: Tasks stay parked until they are thawed or killed by request, even without an owner.
      -
        name: ended
        value: 4
        doc: The session has ended.
      -
        name: supplied
        value: 5
        doc: >-
          Post-copy. The tasks run, and missing pages arrive through files that the session keeps, even without an
          owner.
  -
    name: restart-kind
    type: enum
    doc: The system call that restart_syscall resumes.
    entries:
      -
        name: none
        value: 1
        doc: None; restart_syscall fails with EINTR.
      -
        name: nanosleep
        value: 2
        doc: nanosleep, and clock_nanosleep with a relative time.
      -
        name: futex
        value: 3
        doc: futex with a timeout.
      -
        name: poll
        value: 4
        doc: poll.
      -
        name: cpu-sleep
        value: 5
        doc: clock_nanosleep with a relative time, on a CPU-time clock.

attribute-sets:
  -
    name: pmig
    doc: The attributes, one set for all commands.
    attributes:
      -
        name: session
        type: u32
        value: 1
        doc: Session ID on this host; never 0.
      -
        name: migration
        type: binary
        value: 2
        doc: Migration ID, the same on all hosts.
        checks:
          exact-len: 16
        display-hint: hex
      -
        name: role
        type: u8
        value: 3
        enum: role
        doc: Which side of the migration the session is.
      -
        name: pid
        type: u32
        value: 4
        doc: A process, in the PID namespace of the caller.
      -
        name: tid
        type: u32
        value: 5
        doc: A thread, in the PID namespace of the caller.
      -
        name: deadline-ms
        type: u32
        value: 6
        doc: Milliseconds.
      -
        name: threads
        type: u32
        value: 7
        doc: A number of threads.
      -
        name: state
        type: u8
        value: 8
        enum: session-state
        doc: The state of the session.
      -
        name: records
        type: binary
        value: 9
        doc: A record stream of whole records, as kmod/wire/src/record.rs describes it.
      -
        name: socket
        type: u32
        value: 10
        doc: A file descriptor of the caller; for page transfers, a connected stream socket.
      -
        name: ranges
        type: binary
        value: 11
        doc: An array of page ranges, each a start address and an exclusive end address as little-endian u64.
      -
        name: pages
        type: u64
        value: 12
        doc: Pages transferred.
      -
        name: zero-pages
        type: u64
        value: 13
        doc: Pages that hold only zeros and were not sent.
      -
        name: bytes
        type: u64
        value: 14
        doc: Bytes transferred, headers included.
      -
        name: last
        type: flag
        value: 15
        doc: Also ends the page stream.
      -
        name: stub-start
        type: u64
        value: 16
        doc: The start address of a vessel's stub.
      -
        name: stub-end
        type: u64
        value: 17
        doc: The end address of a vessel's stub, exclusive.
      -
        name: kind
        type: u32
        value: 18
        enum: restart-kind
        doc: The kind of system call that a process is blocked in; for keep, kept and in-flight, an index.
      -
        name: release
        type: string
        value: 19
        doc: The kernel release that the module was built for and runs on.
      -
        name: module-version
        type: string
        value: 20
        doc: The version of the module.
      -
        name: abi
        type: u32
        value: 21
        doc: The version of this interface and of the records.
      -
        name: harvested
        type: u32
        value: 22
        enum: restart-kind
        enum-as-flags: true
        doc: The kinds of restart blocks that have been probed.
      -
        name: owned
        type: u8
        value: 23
        doc: 1 if a socket owns the session.
      -
        name: pids
        type: binary
        sub-type: u32
        value: 24
        doc: An array of native-endian u32 PIDs, in the PID namespace of the caller.
      -
        name: addresses
        type: binary
        value: 25
        doc: An array of 16-byte IPv6 addresses. IPv4 addresses are IPv4-mapped.
      -
        name: interface
        type: u32
        value: 26
        doc: An interface index.
      -
        name: program
        type: u32
        value: 27
        doc: A file descriptor of the caller, for an executable.
      -
        name: arguments
        type: binary
        value: 28
        doc: An argument vector, each string with its NUL.
      -
        name: vessel-program
        type: u32
        value: 29
        doc: A file descriptor of the caller, for the executable of a vessel.
      -
        name: control
        type: u32
        value: 30
        doc: A file descriptor of the caller, for the memory that it shares with its vessels.
      -
        name: listener
        type: u32
        value: 31
        doc: A file descriptor of the caller, for a listening TCP socket.
      -
        name: timer-id
        type: u32
        value: 32
        doc: The ID of a POSIX timer.
      -
        name: ports
        type: binary
        value: 33
        doc: A bitmap with a bit for each TCP port, and then one for each UDP port.
      -
        name: discard
        type: flag
        value: 34
        doc: The packets are never queued, since another host gets them too.

operations:
  list:
    -
      name: hello
      value: 1
      doc: Returns the module's versions.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        reply:
          attributes:
            - abi
            - module-version
            - release
            - harvested
    -
      name: survey
      value: 2
      doc: >-
        Describes running processes without disturbing them. Processes that have exited are skipped; the first must
        exist. With tid instead of pids, it describes only the Landlock domain of that thread.
      attribute-set: pmig
      flags: [ admin-perm ]
      dump:
        request:
          attributes:
            - pids
            - tid
        reply:
          attributes:
            - records
    -
      name: session-new
      value: 3
      doc: Creates a session.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - role
            - migration
        reply:
          attributes:
            - session
    -
      name: session-end
      value: 4
      doc: >-
        Ends the session, as if the owner had closed its socket. A committed session must be thawed or killed instead.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
    -
      name: freeze
      value: 5
      doc: >-
        Freezes all threads of the processes into the session. A vessel must first be registered with the session.
        Processes that have exited or that the session has already frozen are skipped. On failure none of them stays
        frozen, and the extack names the thread.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pids
            - deadline-ms
        reply:
          attributes:
            - threads
    -
      name: thaw
      value: 6
      doc: >-
        Resumes all tasks of the session, on the source unchanged, on the destination as the restored process after
        unmapping the stub. The session ends, unless it keeps files.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
    -
      name: capture
      value: 7
      doc: Captures the frozen processes of the session in the order of pids, which must list all of them.
      attribute-set: pmig
      flags: [ admin-perm ]
      dump:
        request:
          attributes:
            - session
            - pids
        reply:
          attributes:
            - records
    -
      name: send-pages
      value: 8
      doc: Sends the pages in the ranges on the connected socket.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - socket
            - ranges
            - last
        reply:
          attributes:
            - pages
            - zero-pages
            - bytes
    -
      name: receive-pages
      value: 9
      doc: >-
        Receives pages for the vessel from the connected socket until the stream ends. If pages is given, it fails when
        the session has received more than that over all its streams.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - pages
            - session
            - pid
            - socket
        reply:
          attributes:
            - pages
            - zero-pages
            - bytes
    -
      name: restore
      value: 10
      doc: >-
        Applies the records to the frozen vessel (threads, registers, restart blocks, pending signals, timers, usage).
        With socket, it takes the file lock in ranges through that file instead, although another owner holds it.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - records
            - socket
            - ranges
            - control
    -
      name: commit
      value: 11
      doc: The point of no return. The session outlives its owner from here on.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
    -
      name: kill
      value: 12
      doc: Kills all tasks of the session and ends it.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
    -
      name: status
      value: 13
      doc: Lists the sessions.
      attribute-set: pmig
      flags: [ admin-perm ]
      dump:
        reply:
          attributes:
            - session
            - role
            - state
            - migration
            - pid
            - threads
            - owned
    -
      name: harvest
      value: 14
      doc: >-
        Probes a restart block. Learns the kernel's restart function from the frozen process, which is blocked in a
        system call of that kind.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - kind
    -
      name: event
      value: 15
      doc: The state of a session has changed.
      attribute-set: pmig
      mcgrp: events
      event:
        attributes:
          - session
          - migration
          - pid
          - state
    -
      name: vessel
      value: 16
      doc: >-
        Registers the process as a vessel of the destination session. Until it is thawed, it dies with the session. The
        stub receives no pages and is unmapped at the thaw.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - stub-start
            - stub-end
    -
      name: adopt
      value: 17
      doc: Makes this socket the owner of a committed session that has none.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
    -
      name: hold
      value: 18
      doc: >-
        Drops packets to and from the addresses until the session ends, so that nothing answers for connections that are
        being migrated. With ports, only the TCP and UDP packets of those.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - addresses
            - ports
    -
      name: socket
      value: 19
      doc: >-
        Restores a socket from the records, either a TCP connection in repair mode, which may be in a listener's accept
        queue, or the queued datagrams of a UDP socket. The socket is usable after the thaw.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - socket
            - records
    -
      name: announce
      value: 20
      doc: Announces the addresses of an interface in the caller's network namespace to its neighbours.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - interface
    -
      name: share
      value: 21
      doc: >-
        Makes threads of the session's vessels share the resources of other threads, as the records specify. The threads
        run before and after, and nothing in the session is frozen yet.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - records
    -
      name: watch
      value: 22
      doc: >-
        Creates a userfaultfd for the memory of a frozen process through an open /dev/userfaultfd, passed in socket. If
        socket is 0xffffffff, creates a write tracker for pre-copy instead. The reply has the new file descriptor.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - socket
        reply:
          attributes:
            - socket
    -
      name: keep
      value: 23
      doc: >-
        Holds a reference to the open file until the session ends. The reply has its index among the files that the
        session keeps.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - socket
        reply:
          attributes:
            - kind
    -
      name: kept
      value: 24
      doc: Returns a file descriptor for the file that the session keeps at this index.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - kind
        reply:
          attributes:
            - socket
    -
      name: in-flight
      value: 25
      doc: >-
        Returns a file descriptor for the file in flight at this index in a unix socket. The message stays queued.
        With pid, it returns the file that this process has mapped at the address in bytes instead.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - socket
            - kind
            - pid
            - bytes
        reply:
          attributes:
            - socket
    -
      name: deputy
      value: 26
      doc: As kill, but one process of the committed source session executes the program instead of dying.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - socket
            - program
            - arguments
    -
      name: stay
      value: 27
      doc: Leaves an IP socket on this host. Later captures of the session neither read its queues nor pause it.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - socket
    -
      name: demand
      value: 28
      doc: Tells for how many bytes of input a task waits on a pipe, terminal or socket.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - socket
        reply:
          attributes:
            - bytes
    -
      name: recall
      value: 29
      doc: |
        Makes a deputy the first vessel of a destination session. It is the deputy again if the session kills its vessels.
        Without a program, the process is the placeholder init of a container, and is killed like any vessel.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - stub-start
            - stub-end
            - vessel-program
            - control
            - socket
            - program
            - arguments
    -
      name: requeue
      value: 30
      doc: Has the thaw put bytes back into a pipe or socket of a recalled deputy.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - socket
            - records
            - last
    -
      name: enqueue
      value: 31
      doc: Moves a new TCP connection into the accept queue of a listener, in any network namespace.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - socket
            - listener
    -
      name: give-mm
      value: 32
      doc: Gives the mm of a vessel of the session to the new vessel tid, and kills the former.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - tid
    -
      name: track-shmem
      value: 33
      doc: Creates a tracker for the writes to one shmem file, or with kind 1 the lease set of a file server.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - kind
        reply:
          attributes:
            - socket
    -
      name: next-timer-id
      value: 34
      doc: Makes the next timer_create of a process try this ID first, for kernels without PR_TIMER_CREATE_RESTORE_IDS.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - pid
            - timer-id
    -
      name: convert
      value: 35
      doc: |
        As recall without a program, for a placeholder that an unprivileged user controls. It first gets the mm of the
        process tid, which is killed.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - tid
            - stub-start
            - stub-end
            - vessel-program
            - control
            - arguments
    -
      name: guard
      value: 36
      doc: Drops the packets of the ports at the addresses, besides those of earlier such requests, until one has neither.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - addresses
            - ports
            - discard

mcast-groups:
  list:
    -
      name: events
