//! A sorted map for few entries, stored in one vector.
//!
//! A `BTreeMap` node has space for eleven entries, but a Nomad allocation typically has one or two tasks, a task event
//! has one entry in `Details`, and a server may hold a million of them. The interface and encoding match `BTreeMap`.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};

use crate::field::Field;

/// The maximum capacity to preallocate from an untrusted size hint.
const MAX_PREALLOCATED: usize = 16;

/// A map of few entries, in the order of their keys.
#[derive(Clone, PartialEq)]
pub struct SmallMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    /// An empty map.
    pub const fn new() -> Self {
        Self(Vec::new())
    }
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        self.0.binary_search_by(|(existing, _)| existing.borrow().cmp(key))
    }
    /// Builds a map from unsorted entries; the last value of a duplicate key wins. It sorts once, because inserting
    /// millions of entries in reverse order would take quadratic time.
    fn from_unsorted(mut entries: Vec<(K, V)>) -> Self {
        if !entries.is_sorted_by(|(left, _), (next, _)| left < next) {
            // After reversing, the last value of each key comes first and survives deduplication.
            entries.reverse();
            entries.sort_by(|(left, _), (right, _)| left.cmp(right));
            entries.dedup_by(|later, earlier| later.0 == earlier.0);
        }
        entries.shrink_to_fit();
        Self(entries)
    }
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }
    /// Whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().and_then(|position| self.0.get(position)).map(|(_, value)| value)
    }
    /// The stored key and its value.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().and_then(|position| self.0.get(position)).map(|(key, value)| (key, value))
    }
    /// A mutable reference to the value of a key.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match self.find(key) {
            Ok(position) => self.0.get_mut(position).map(|(_, value)| value),
            Err(_) => None,
        }
    }
    /// Whether the map contains the key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }
    /// Sets a value and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(position) => Some(std::mem::replace(&mut self.0[position].1, value)),
            Err(position) => {
                self.0.reserve_exact(1);
                self.0.insert(position, (key, value));
                None
            }
        }
    }
    /// The value of a key, which is inserted if absent.
    pub fn get_or_insert_with(&mut self, key: K, default: impl FnOnce() -> V) -> &mut V {
        let position = match self.find(&key) {
            Ok(position) => position,
            Err(position) => {
                self.0.reserve_exact(1);
                self.0.insert(position, (key, default()));
                position
            }
        };
        &mut self.0[position].1
    }
    /// Removes an entry.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().map(|position| self.0.remove(position).1)
    }
    /// All entries in the order of their keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + ExactSizeIterator + Clone {
        self.0.iter().map(|(key, value)| (key, value))
    }
    /// All entries, with mutable values.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (&K, &mut V)> + ExactSizeIterator {
        self.0.iter_mut().map(|(key, value)| (&*key, value))
    }
    /// All keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + ExactSizeIterator + Clone {
        self.0.iter().map(|(key, _)| key)
    }
    /// All values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + ExactSizeIterator + Clone {
        self.0.iter().map(|(_, value)| value)
    }
    /// All values, mutably.
    pub fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> + ExactSizeIterator {
        self.0.iter_mut().map(|(_, value)| value)
    }
    /// Replaces every key with an equal one, such as an interned string. The order must not change.
    pub fn replace_keys(&mut self, mut replace: impl FnMut(&K) -> K) {
        for (key, _) in &mut self.0 {
            *key = replace(key);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SmallMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<K: Ord, V> Extend<(K, V)> for SmallMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K, V> IntoIterator for SmallMap<K, V> {
    type Item = (K, V);
    type IntoIter = std::vec::IntoIter<(K, V)>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, K, V> IntoIterator for &'a SmallMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = std::iter::Map<std::slice::Iter<'a, (K, V)>, fn(&'a (K, V)) -> (&'a K, &'a V)>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().map(|(key, value)| (key, value))
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> std::ops::Index<&Q> for SmallMap<K, V> {
    type Output = V;
    /// Panics if the key is absent, as `BTreeMap` does. Meant for tests.
    fn index(&self, key: &Q) -> &V {
        let position = self.find(key).unwrap_or(usize::MAX);
        &self.0[position].1
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SmallMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.0.iter().map(|(key, value)| (key, value))).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SmallMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, value)))
    }
}

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for SmallMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct EntriesVisitor<K, V>(PhantomData<(K, V)>);
        impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Visitor<'de> for EntriesVisitor<K, V> {
            type Value = SmallMap<K, V>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Self::Value, A::Error> {
                let mut entries = Vec::with_capacity(access.size_hint().unwrap_or(0).min(MAX_PREALLOCATED));
                while let Some(entry) = access.next_entry()? {
                    entries.push(entry);
                }
                Ok(SmallMap::from_unsorted(entries))
            }
        }
        deserializer.deserialize_map(EntriesVisitor(PhantomData))
    }
}

impl<K, V> Field for SmallMap<K, V> {
    fn is_zero(&self) -> bool {
        self.0.is_empty()
    }
    fn is_null(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use serde::de::value::MapDeserializer;

    use super::*;

    #[test]
    fn behaves_like_a_map() {
        let mut map: SmallMap<String, i32> = [("b".to_owned(), 2), ("a".to_owned(), 1)].into();
        assert_eq!(map.insert("b".to_owned(), 3), Some(2));
        assert_eq!(map.iter().map(|(key, value)| format!("{key}{value}")).collect::<String>(), "a1b3");
        assert_eq!(map.get("a"), Some(&1));
        *map.get_or_insert_with("c".to_owned(), || 7) += 1;
        assert_eq!(map["c"], 8);
        assert_eq!(map.remove("a"), Some(1));
        assert!(!map.contains_key("a"));
        let json = serde_json::to_string(&map).unwrap();
        assert_eq!(json, r#"{"b":3,"c":8}"#);
        assert_eq!(serde_json::from_str::<SmallMap<String, i32>>(&json).unwrap(), map);
    }

    #[test]
    fn deserializes_entries_in_any_order() {
        const COUNT: u32 = 10_000_000;
        let map: SmallMap<String, i32> = serde_json::from_str(r#"{"b":1,"c":2,"a":3,"b":4}"#).unwrap();
        assert_eq!(map, [("a".to_owned(), 3), ("b".to_owned(), 4), ("c".to_owned(), 2)].into());
        // Inserting each entry in order would take quadratic time: hours for this input.
        let entries: MapDeserializer<'_, _, serde::de::value::Error> =
            MapDeserializer::new((0..COUNT).rev().map(|key| (key, key)));
        let map = SmallMap::<u32, u32>::deserialize(entries).unwrap();
        assert!(map.keys().copied().eq(0..COUNT));
    }
}
