# SPDX-License-Identifier: GPL-2.0
"""Prints a C header with what the .BTF section of an ELF file says:

- its CRC-32, 0 if there is no such section;
- where members of other such structures are, in bits, if all that are wanted are there;
- the size and the members, each with its offset, of structures that are private to a source file of the kernel and that
  the module restates; members without a name are left out. Without the section there is no layout, and what checks it does
  not compile.
"""

import struct
import sys
import zlib

STRUCTURES = (
    "seccomp_filter action_cache shmid_kernel sem sem_array sem_undo sem_undo_list msg_queue"
    " posix_msg_tree_node ext_wait_queue mqueue_inode_info msg_msgseg io_rsrc_node io_mapped_ubuf io_ev_fd"
    " io_buffer_list io_buffer io_sq_data"
    " aio_ring kioctx_table kioctx_cpu kioctx aa_file_ctx aa_task_ctx aa_sk_ctx".split()
)

# Structures of which only some members are looked at: what their names begin with in the header, and the members.
PARTS = {
    "n_tty_data": (
        "N_TTY",
        "read_head canon_head read_tail read_buf read_flags echo_head echo_tail lnext".split(),
    ),
    "io_wait_queue": ("IO_WAIT", "wq ctx cq_tail hit_timeout".split()),
    "io_worker": ("IO_WORKER", ["flags"]),
    "mnt_namespace": ("MNT_NAMESPACE", ["ns"]),
    "cgroup_file_ctx": ("CGROUP_FILE", ["psi"]),
    "proc_inode": ("PROC_INODE", ["pde", "vfs_inode"]),
    "proc_dir_entry": ("PDE", "in_use pde_unload_completion proc_iops write".split()),
    "access_masks": ("LL_MASKS", ["fs", "net", "scope"]),
    "landlock_cred_security": ("LL_CRED", ["domain", "domain_exec", "log_subdomains_off"]),
    "landlock_file_security": ("LL_FILE", ["allowed_access", "deny_masks", "quiet_optional_accesses", "fown_subject"]),
    "landlock_rules": ("LL_RULES", ["root_inode", "root_net_port", "num_rules"]),
    "landlock_domain": ("LL_DOMAIN", ["rules", "hierarchy"]),
    "landlock_hierarchy": ("LL_HIERARCHY", ["parent", "log_status", "id", "log_same_exec", "log_new_exec", "quiet_masks"]),
    "landlock_rule": ("LL_RULE", ["node", "key", "num_layers", "layers"]),
    "landlock_layer": ("LL_LAYER", ["level", "flags", "access"]),
    "landlock_object": ("LL_OBJECT", ["lock", "underobj"]),
}

# Bytes behind a type, and behind it for each of its members (include/uapi/linux/btf.h). Others have none.
EXTRA = {1: 4, 3: 12, 14: 4, 17: 4}
EXTRA_EACH = {4: 12, 5: 12, 6: 8, 13: 8, 15: 12, 19: 12}
LAST_KIND = 19
STRUCTURE = 4

with open(sys.argv[1], "rb") as file:
    elf = file.read()

# The ELF64 header: e_shoff at 40; e_shentsize, e_shnum, e_shstrndx at 58.
(table,) = struct.unpack_from("<Q", elf, 40)
size, count, names = struct.unpack_from("<HHH", elf, 58)


def section(index):
    """Name (an offset), file offset and size of a section."""
    name, _type, _flags, _address, offset, length = struct.unpack_from("<IIQQQQ", elf, table + index * size)
    return name, offset, length


def structures(btf):
    """Name, size and members of each structure. A member is its name and its offset in bits."""
    header_size, types, types_size, strings, _ = struct.unpack_from("<IIIII", btf, 4)
    place = header_size + types
    end = place + types_size

    def text(offset):
        start = header_size + strings + offset
        return btf[start : btf.index(b"\0", start)].decode()

    while place < end:
        name, info, length = struct.unpack_from("<III", btf, place)
        place += 12
        kind, members = info >> 24 & 0x1F, info & 0xFFFF
        if not 0 < kind <= LAST_KIND:
            sys.exit(f"{sys.argv[1]}: type information of an unknown kind {kind}")
        if kind == STRUCTURE and (text(name) in STRUCTURES or text(name) in PARTS):
            each = [struct.unpack_from("<III", btf, place + 12 * index) for index in range(members)]
            # With bit fields, the upper byte is their size.
            mask = 0xFFFFFF if info >> 31 else 0xFFFFFFFF
            yield text(name), length, [(text(member), bits & mask) for member, _type, bits in each]
        place += EXTRA.get(kind, 0) + EXTRA_EACH.get(kind, 0) * members


checksum = 0
found = {}
_, strings, _ = section(names)
for index in range(count):
    name, offset, length = section(index)
    if elf[strings + name :].startswith(b".BTF\0"):
        btf = elf[offset : offset + length]
        checksum = zlib.crc32(btf)
        for name, length, members in structures(btf):
            if found.setdefault(name, (length, members)) != (length, members):
                sys.exit(f"{sys.argv[1]}: there are two structures {name}")
print(f"#define PMIG_BTF_CHECKSUM {checksum:#x}U")
for name, (length, members) in found.items():
    if name in PARTS:
        prefix, wanted = PARTS[name]
        places = dict(members)
        if all(member in places for member in wanted):
            print(f"#define PMIG_HAS_{prefix}")
            for member in wanted:
                print(f"#define PMIG_{prefix}_{member.upper()} {places[member]}U")
        continue
    print(f"#define PMIG_SIZE_OF_{name} {length}")
    each = " ".join(f"member({name}, {one}, {at // 8})" for one, at in members if one)
    print(f"#define PMIG_MEMBERS_OF_{name}(member) {each}")
