// SPDX-License-Identifier: GPL-2.0
//! Defines the enums and structures of the wire.

/// Defines an enum whose discriminants are its values on the wire, with `ALL` and `from_wire`.
macro_rules! wire_enum {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident: $repr:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $number:literal,)+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr($repr)]
        pub enum $name {
            $($(#[$variant_attribute])* $variant = $number,)+
        }

        impl $name {
            /// Every variant, in the order of their definition.
            pub const ALL: [Self; [$($number),+].len()] = [$(Self::$variant),+];

            /// Returns the variant with this wire value.
            pub const fn from_wire(number: $repr) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}
pub(crate) use wire_enum;

/// Defines a structure that is its own encoding: `repr(C)`, unaligned, valid for any bytes, and of exactly `size` bytes.
macro_rules! wire_struct {
    ($(#[$attribute:meta])* pub struct $name:ident, size = $size:literal { $($fields:tt)* }) => {
        $(#[$attribute])*
        // The derives have the names of the traits, and zerocopy exports both if another crate enables its feature `derive`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[derive(zerocopy_derive::FromBytes, zerocopy_derive::IntoBytes, zerocopy_derive::Unaligned)]
        #[derive(zerocopy_derive::KnownLayout, zerocopy_derive::Immutable)]
        #[repr(C)]
        pub struct $name { $($fields)* }

        const _: () = assert!(size_of::<$name>() == $size);
    };
}
pub(crate) use wire_struct;
