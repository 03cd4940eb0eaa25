// SPDX-License-Identifier: GPL-2.0
//! Enums that travel as numbers.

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
