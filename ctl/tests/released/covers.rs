// SPDX-License-Identifier: GPL-2.0
//! Compares a JSON document with a released one. The unit tests of private types include this file too.

use serde_json::Value;

/// Asserts that `now` has every key of `released` with the same value; it may have more keys. The values of the keys in
/// `variable` depend on the host or are prose, so only their shape must match.
pub(crate) fn assert_covers(at: &str, now: &Value, released: &Value, variable: &[&str]) {
    match (now, released) {
        (Value::Object(now), Value::Object(released)) => {
            for (key, released) in released {
                let at = format!("{at}.{key}");
                let now = now.get(key).unwrap_or_else(|| panic!("{at} is missing"));
                match variable.contains(&key.as_str()) {
                    true => assert_shape(&at, now, released),
                    false => assert_covers(&at, now, released, variable),
                }
            }
        }
        (Value::Array(now), Value::Array(released)) => {
            assert_eq!(now.len(), released.len(), "{at}");
            for (index, (now, released)) in now.iter().zip(released).enumerate() {
                assert_covers(&format!("{at}[{index}]"), now, released, variable);
            }
        }
        _ => assert_eq!(now, released, "{at}"),
    }
}

/// Asserts that keys and JSON types match. The first element of a released array stands for all.
fn assert_shape(at: &str, now: &Value, released: &Value) {
    match (now, released) {
        (Value::Object(now), Value::Object(released)) => {
            for (key, released) in released {
                let at = format!("{at}.{key}");
                let now = now.get(key).unwrap_or_else(|| panic!("{at} is missing"));
                assert_shape(&at, now, released);
            }
        }
        (Value::Array(now), Value::Array(released)) => {
            assert!(!now.is_empty(), "{at} is empty");
            for element in now {
                assert_shape(at, element, &released[0]);
            }
        }
        _ => assert_eq!(
            std::mem::discriminant(now),
            std::mem::discriminant(released),
            "{at}: {now} instead of {released}"
        ),
    }
}
