# SPDX-License-Identifier: GPL-2.0
#
# kmod/wire/src/netlink.rs is the same for the module and the tool; kmod/wire/tests/specification.rs keeps the two equal.
---
name: pmig
protocol: genetlink
doc: >-
  Moves running processes between hosts. Every request needs CAP_SYS_ADMIN in the initial user namespace, and all but
  hello and status need CAP_SYS_PTRACE too. A session
  belongs to the socket that made it, and only that socket may ask for anything with it. When the socket closes, a source
  session thaws what it froze and a destination session kills its vessels, unless the session was committed, in which case
  it waits for another socket that adopts it.

definitions:
  -
    name: role
    type: enum
    doc: Which side of a migration a session is.
    entries:
      -
        name: source
        value: 1
        doc: The process is here and goes away.
      -
        name: destination
        value: 2
        doc: Vessels are here and become the process.
  -
    name: session-state
    type: enum
    doc: How far a session is.
    entries:
      -
        name: open
        value: 1
        doc: Nothing is frozen.
      -
        name: frozen
        value: 2
        doc: Tasks are parked, and thaw (source) or die (destination) with the owner.
      -
        name: committed
        value: 3
        doc: Tasks are parked until they are told what to do, owner or not.
      -
        name: ended
        value: 4
        doc: Over.
      -
        name: supplied
        value: 5
        doc: The tasks run, and their memory still comes through files that the session keeps, owner or not.
  -
    name: restart-kind
    type: enum
    doc: Which system call restart_syscall goes on with.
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
        doc: futex with a time.
      -
        name: poll
        value: 4
        doc: poll.
      -
        name: cpu-sleep
        value: 5
        doc: clock_nanosleep with a relative time, on a clock of CPU time.

attribute-sets:
  -
    name: pmig
    doc: The attributes, one space for all commands.
    attributes:
      -
        name: session
        type: u32
        value: 1
        doc: Names a session on this host; never 0.
      -
        name: migration
        type: binary
        value: 2
        doc: Names a migration everywhere.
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
        doc: How far the session is.
      -
        name: records
        type: binary
        value: 9
        doc: A record stream of whole records, as kmod/wire/src/record.rs describes it.
      -
        name: socket
        type: u32
        value: 10
        doc: A descriptor of the caller, a connected stream socket.
      -
        name: ranges
        type: binary
        value: 11
        doc: >-
          An array of page ranges, each of them the address of the first page and that behind the last one, as
          little-endian numbers of 64 bits.
      -
        name: pages
        type: u64
        value: 12
        doc: Pages that went over the socket.
      -
        name: zero-pages
        type: u64
        value: 13
        doc: Pages that hold only zeros and were not sent.
      -
        name: bytes
        type: u64
        value: 14
        doc: Bytes that went over the socket, headers included.
      -
        name: last
        type: flag
        value: 15
        doc: The end of the stream is sent too.
      -
        name: stub-start
        type: u64
        value: 16
        doc: The address of the first byte of a vessel's stub.
      -
        name: stub-end
        type: u64
        value: 17
        doc: The address behind a vessel's stub.
      -
        name: kind
        type: u32
        value: 18
        enum: restart-kind
        doc: The kind of call that a process waits in.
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
        doc: The kinds of calls that the module knows how the kernel resumes.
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
        doc: >-
          An array of processes, in the PID namespace of the caller, as numbers of 32 bits in the byte order of the
          machine.
      -
        name: addresses
        type: binary
        value: 25
        doc: An array of addresses of IPv6 with 16 bytes each. Those of IPv4 are mapped ones.
      -
        name: interface
        type: u32
        value: 26
        doc: The number of a network interface.

operations:
  list:
    -
      name: hello
      value: 1
      doc: Asks who the module is.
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
        Describes the processes while they run, without touching them. Those that are gone are left out; the first must be
        there.
      attribute-set: pmig
      flags: [ admin-perm ]
      dump:
        request:
          attributes:
            - pids
        reply:
          attributes:
            - records
    -
      name: session-new
      value: 3
      doc: Makes a session.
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
        Ends the session, as if the owner were gone. A committed one is not ended but thawed or killed.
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
        Freezes all threads of the processes into the session. A vessel must have been given to the session before.
        Processes that are gone are left out, and so are those that the session has frozen already. On failure none of them
        stays frozen, and the extack names the thread.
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
        Lets all tasks of the session run, for a source as if nothing had happened, for a destination as the restored
        process, whose stub is unmapped first. Either way the session ends.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
    -
      name: capture
      value: 7
      doc: >-
        Describes everything of the frozen processes of the session, in the order that is asked for, which must be all of
        them.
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
        Receives pages for the vessel from the connected socket until the stream ends. If pages is given, it fails when the session has got
        more than that by all of its streams.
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
      doc: Gives the frozen vessel what the records say, which are those of threads, registers, restarts, pending signals, timers, usage.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - pid
            - records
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
      doc: Learns from the frozen process, which waits in a call of that kind, how the kernel resumes such calls.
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
        Gives the process to the destination session, so that it dies with the session until it is thawed. The stub is
        unmapped at the thaw and receives no pages.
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
      doc: Takes over a committed session whose owner is gone. This socket owns it now.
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
        Lets packets to and from the addresses be lost until the session ends, so that nobody answers for connections that
        are on their way.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - session
            - addresses
    -
      name: socket
      value: 19
      doc: >-
        Brings a socket to the state that the records say: a TCP connection that is under repair, and may wait in another
        socket to be accepted, or what waits in a socket of UDP. It can be used after the thaw.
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
      doc: Tells the neighbours of an interface of the caller's network which addresses it has.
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
        Gives threads of vessels of the session what others of them have, as the records say. They run before and after, and
        nothing is frozen in the session yet.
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
        Makes a userfaultfd for the memory of a frozen process through a descriptor of the device /dev/userfaultfd, which the
        attribute socket names; if that is 0xffffffff, a write tracker for pre-copy. The answer names the new descriptor.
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
        Keeps the open file behind the descriptor until the session ends, whoever else closes it. The answer says its number
        among those that the session keeps.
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
      doc: Gives the caller a descriptor of a file that the session keeps, by its number.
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
      doc: Gives the caller a descriptor of a file in flight in a unix socket, by its index. The message stays queued.
      attribute-set: pmig
      flags: [ admin-perm ]
      do:
        request:
          attributes:
            - socket
            - kind
        reply:
          attributes:
            - socket

mcast-groups:
  list:
    -
      name: events
