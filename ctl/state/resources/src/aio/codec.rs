// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of Linux AIO contexts and the completion events in their rings.

use pmig_core::aio;
use pmig_image::aio::AioImage;
use pmig_image::error::ImageError;
use pmig_image::process::Image;
use pmig_image::records::Buffer;
use pmig_wire::aio::AioContext;
use pmig_wire::aio::AioEvents;
use pmig_wire::aio::AIO_EVENT;
use pmig_wire::mm::vma;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::PAGE_SIZE;

/// Maximum number of AIO contexts per process.
const MAX_CONTEXTS: usize = 1 << 16;
/// Maximum total size of the completion events of one process, in bytes.
const MAX_BYTES: usize = 1 << 30;

fn invalid<T>(kind: Kind, one: &AioContext, reason: &'static str) -> Result<T, ImageError> {
    Err(ImageError::Invalid {
        kind,
        object: one.address.get(),
        reason,
    })
}

/// Decodes an `AioContext` record, or the events that follow it. `all` accumulates the event bytes of the process.
pub(crate) fn take(
    contexts: &mut Vec<AioImage>,
    all: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let kind = record.kind;
    if kind == Kind::AioContext {
        let (context, _) = record.parse::<AioContext>().map_err(ImageError::Decode)?;
        if contexts.len() >= MAX_CONTEXTS {
            return Err(ImageError::TooMany(kind));
        }
        contexts.push(AioImage {
            context: *context,
            events: Vec::new(),
        });
        return Ok(());
    }
    let (events, tail) = record.parse::<AioEvents>().map_err(ImageError::Decode)?;
    *all = all.saturating_add(tail.len());
    if *all > MAX_BYTES {
        return Err(ImageError::TooMany(kind));
    }
    match contexts.last_mut() {
        Some(one) if one.context.index == events.context => {
            one.events.push((*events, tail.to_vec()));
            Ok(())
        }
        _ => Err(ImageError::Invalid {
            kind,
            object: events.context.get().into(),
            reason: "it does not follow its AIO context",
        }),
    }
}

/// Appends the AIO records.
pub(crate) fn encode(image: &Image, buffer: &mut Buffer) {
    for one in &image.aio {
        buffer.record(&one.context, &[]);
        for (events, bytes) in &one.events {
            buffer.record(events, bytes);
        }
    }
}

/// Checks that contexts are numbered consecutively and that their events fit into their rings.
pub(crate) fn validate(image: &Image) -> Result<(), ImageError> {
    for (index, one) in image.aio.iter().enumerate() {
        let own = &one.context;
        if own.index.get() as usize != index || aio::context(own).is_err() {
            return invalid(Kind::AioContext, own, "invalid AIO context");
        }
        let end = aio::places(own.pages.get());
        for (events, bytes) in &one.events {
            let count = aio::events(events, bytes).unwrap_or(u32::MAX);
            if events.first.get().saturating_add(count) > end {
                return invalid(Kind::AioEvents, own, "the events do not fit into the ring");
            }
        }
    }
    Ok(())
}

/// Checks that rings and AIO mappings correspond one to one, and that all unreaped events are present.
pub(crate) fn complete(image: &Image) -> Result<(), ImageError> {
    let is_ring = |flags: u64| flags & vma::AIO != 0;
    let rings = image.vmas.iter().filter(|one| is_ring(one.flags.get()));
    if rings.count() != image.aio.len() {
        return Err(ImageError::Missing(Kind::AioContext));
    }
    for one in &image.aio {
        let own = &one.context;
        let start = own.address.get();
        let end = start.saturating_add(u64::from(own.pages.get()).saturating_mul(PAGE_SIZE));
        let ring = image.mapping_at(start);
        if !ring.is_some_and(|ring| is_ring(ring.flags.get()) && Image::range(ring) == (start..end))
        {
            return invalid(Kind::AioContext, own, "its ring is not mapped");
        }
        let bytes: usize = one.events.iter().map(|(_, bytes)| bytes.len()).sum();
        if bytes as u64 != u64::from(aio::waiting(own)).saturating_mul(AIO_EVENT) {
            return Err(ImageError::Missing(Kind::AioEvents));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    fn image() -> Image {
        let mut image = Image::empty(5);
        let mut ring = Vma::new_zeroed();
        ring.start.set(0x7000_0000);
        ring.end.set(0x7000_2000);
        ring.flags.set(vma::AIO | vma::SHARED);
        image.vmas.push(ring);
        let mut context = AioContext::new_zeroed();
        context.address.set(0x7000_0000);
        context.pages.set(2);
        context.requests.set(100);
        context.tail.set(2);
        let events = (AioEvents::new_zeroed(), vec![1; 64]);
        image.aio.push(AioImage {
            context,
            events: vec![events],
        });
        image
    }

    #[test]
    fn a_context_is_complete_with_its_ring_and_results() {
        let image = image();
        assert_eq!(validate(&image), Ok(()));
        assert_eq!(complete(&image), Ok(()));
        let mut other = image.clone();
        other.aio[0].events.clear();
        assert_eq!(complete(&other), Err(ImageError::Missing(Kind::AioEvents)));
        let mut other = image.clone();
        other.aio.clear();
        assert_eq!(complete(&other), Err(ImageError::Missing(Kind::AioContext)));
        let mut other = image;
        other.aio[0].context.pages.set(1);
        assert!(complete(&other).is_err());
    }

    #[test]
    fn invalid_contexts_are_refused() {
        for change in [
            (|one| one.context.index.set(1)) as fn(&mut AioImage),
            |one| one.context.pages.set(0),
            |one| one.events[0].0.first.set(254),
            |one| one.events[0].1.truncate(33),
        ] {
            let mut image = image();
            change(&mut image.aio[0]);
            assert!(validate(&image).is_err());
        }
    }
}
