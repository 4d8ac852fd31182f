//! The tables and their getters, one file per table.

pub(crate) mod acl;
pub(crate) mod allocations;
pub(crate) mod children;
pub(crate) mod csi;
pub(crate) mod deployments;
pub(crate) mod evaluations;
pub(crate) mod host_volumes;
pub(crate) mod jobs;
pub(crate) mod kv;
pub(crate) mod nodes;
pub(crate) mod services;
pub(crate) mod settings;
pub(crate) mod variables;

use imbl::OrdMap;

use crate::key::NamespacedKey;

/// The rows of a namespace whose ID starts with a prefix, by ID.
pub(crate) fn rows_by_id_prefix<'a, T>(
    table: &'a OrdMap<NamespacedKey, T>,
    namespace: &str,
    prefix: &str,
) -> impl Iterator<Item = &'a T> + use<'a, T> {
    let first = NamespacedKey { namespace: namespace.into(), id: prefix.into() };
    let rows = table.range(first.clone()..);
    rows.take_while(move |(key, _)| key.namespace == first.namespace && key.id.starts_with(&*first.id))
        .map(|(_, row)| row)
}

/// The lowest and highest ID with a hexadecimal prefix, in which UUID dashes are optional.
///
/// Returns `None` if no ID can have the prefix.
pub(crate) fn id_range(prefix: &str) -> Option<([u8; 16], [u8; 16])> {
    let (mut low, mut high) = ([0u8; 16], [0xffu8; 16]);
    let mut nibbles = 0usize;
    for c in prefix.chars() {
        if c == '-' {
            if !matches!(nibbles, 8 | 12 | 16 | 20) {
                return None;
            }
            continue;
        }
        let digit = c.to_digit(16)? as u8;
        let (low, high) = (low.get_mut(nibbles / 2)?, high.get_mut(nibbles / 2)?);
        if nibbles.is_multiple_of(2) {
            (*low, *high) = (digit << 4, digit << 4 | 0x0f);
        } else {
            (*low, *high) = (*low | digit, *high & 0xf0 | digit);
        }
        nibbles += 1;
    }
    Some((low, high))
}

/// Reorders sorted items so that inserting them fills a B-tree densely. Sequential inserts would leave every split node
/// half empty. The first pass inserts every other item, and the second fills the gaps.
pub(crate) fn btree_packing_order<T>(sorted: &[T]) -> impl Iterator<Item = &T> {
    sorted.iter().step_by(2).chain(sorted.iter().skip(1).step_by(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dense_insert_order_yields_each_item_once() {
        assert_eq!(btree_packing_order(&[1, 2, 3, 4, 5]).copied().collect::<Vec<_>>(), [1, 3, 5, 2, 4]);
        assert_eq!(btree_packing_order::<u8>(&[]).count(), 0);
    }

    #[test]
    fn prefixes_of_any_length_bound_the_ids() {
        let (low, high) = id_range("237fa063-8").unwrap();
        assert_eq!(
            (low[..5].to_vec(), high[..6].to_vec()),
            (vec![0x23, 0x7f, 0xa0, 0x63, 0x80], vec![0x23, 0x7f, 0xa0, 0x63, 0x8f, 0xff])
        );
        assert_eq!(id_range("").unwrap(), ([0; 16], [0xff; 16]));
        assert_eq!(id_range("237fa0638"), id_range("237fa063-8"));
        for invalid in ["xyz", "23-7f", "237fa063-8fdc-cf71-05e4-4b5026e640dc0"] {
            assert_eq!(id_range(invalid), None, "{invalid}");
        }
    }
}
