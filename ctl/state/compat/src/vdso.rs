// SPDX-License-Identifier: GPL-2.0
//! Checks that the vDSO and vvar mappings of a process are intact: the kernel can only map them as a whole.

use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::process::Process;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use std::sync::OnceLock;

/// Offset from the first mapping, and length, of each mapping.
type Layout = Vec<(u64, u64)>;

fn layout(parts: &[(u64, u64)]) -> Layout {
    let first = parts.first().map_or(0, |part| part.0);
    let relative = |(start, end): &(u64, u64)| (start - first, end - start);
    parts.iter().map(relative).collect()
}

/// Returns the kernel's layout, as seen in this process.
fn own() -> Layout {
    static OWN: OnceLock<Layout> = OnceLock::new();
    if let Some(known) = OWN.get() {
        return known.clone();
    }
    // An error refuses this migration, and must not refuse the next.
    let read = procfs::maps::read(SELF).map(|text| OWN.get_or_init(|| layout_in(&text)).clone());
    read.inspect_err(|error| tracing::error!(%error, "cannot read the layout of the vDSO"))
        .unwrap_or_default()
}

fn layout_in(maps: &str) -> Layout {
    let parts = procfs::maps::parse(maps)
        .filter(|one| ["[vvar]", "[vvar_vclock]", "[vdso]"].contains(&one.name));
    let parts: Vec<_> = parts.map(|one| (one.range.start, one.range.end)).collect();
    layout(&parts)
}

/// Returns the host PIDs of the processes in a record stream whose vDSO was partly moved or unmapped.
pub fn apart(records: &[u8]) -> Vec<u32> {
    let whole = own();
    let mut all: Vec<(u32, Vec<(u64, u64)>)> = Vec::new();
    for record in Reader::new(records).map_while(Result::ok) {
        match record.kind {
            Kind::Process => {
                let pid = record.parse::<Process>();
                all.push((pid.map_or(0, |(one, _)| one.host_pid.get()), Vec::new()));
            }
            Kind::Vma => {
                let Ok((one, _)) = record.parse::<Vma>() else {
                    continue;
                };
                if let Some((_, parts)) = all.last_mut() {
                    let (start, end) = (one.start.get(), one.end.get());
                    if one.flags.get() & vma::SPECIAL != 0 && start < end {
                        parts.push((start, end));
                    }
                }
            }
            _ => {}
        }
    }
    all.retain_mut(|(_, parts)| {
        parts.sort_unstable();
        !parts.is_empty() && layout(parts) != whole
    });
    all.into_iter().map(|(pid, _)| pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;
    use pmig_image::records::Buffer;
    use zerocopy::FromZeros;

    fn with_parts(parts: &[(u64, u64)]) -> Vec<u8> {
        let mut image = Image::empty(5);
        image.process.host_pid.set(5);
        for (start, length) in parts {
            let mut one = Vma::new_zeroed();
            one.start.set(0x7000_0000 + start);
            one.end.set(0x7000_0000 + start + length);
            one.flags.set(vma::READ | vma::SPECIAL);
            image.vmas.push(one);
        }
        let mut records = Buffer::default();
        records.record(&image.process, &[]);
        records.records(&image.vmas);
        records.0
    }

    #[test]
    fn only_an_intact_vdso_is_accepted() {
        let whole = own();
        assert_eq!(apart(&with_parts(&whole)), [0; 0]);
        assert_eq!(apart(&with_parts(&[])), [0; 0]);
        assert_eq!(apart(&with_parts(&whole[1..])), [5]);
        let mut moved = whole.clone();
        moved[1].0 += 0x10_0000;
        assert_eq!(apart(&with_parts(&moved)), [5]);
    }
}
