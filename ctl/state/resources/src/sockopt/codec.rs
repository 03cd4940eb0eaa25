// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of socket options.

use pmig_image::error::ImageError;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::sockopt::OptionValue;
use pmig_wire::inet::SocketOption;
use pmig_wire::inet::FILTER;
use pmig_wire::inet::MAX_FILTER;
use pmig_wire::inet::MAX_OPTION;
use pmig_wire::record::Record;
use zerocopy::little_endian::U32;

/// Maximum number of options per socket.
const MAX_OPTIONS: usize = 128;

/// Decodes an option of the preceding socket, whose ID is `socket`.
pub(crate) fn take(
    options: &mut Vec<OptionValue>,
    socket: U32,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let (option, value) = record.parse::<SocketOption>().map_err(ImageError::Decode)?;
    let wrong = |reason| invalid(record.kind, socket.get().into(), reason);
    if option.socket != socket || options.len() >= MAX_OPTIONS {
        return wrong("it does not follow its socket, or the socket has too many");
    }
    let most = match (option.level.get() as i32, option.name.get()) {
        (libc::SOL_SOCKET, FILTER) => MAX_FILTER,
        _ => MAX_OPTION,
    };
    if value.is_empty() || value.len() > most {
        return wrong("invalid option length");
    }
    options.push(OptionValue {
        level: option.level.get(),
        name: option.name.get(),
        value: value.to_vec(),
    });
    Ok(())
}

/// Appends the option records, which must follow that of the socket.
pub(crate) fn encode(options: &[OptionValue], socket: U32, buffer: &mut Buffer) {
    for option in options {
        let record = SocketOption {
            socket,
            level: option.level.into(),
            name: option.name.into(),
        };
        buffer.record(&record, &option.value);
    }
}
