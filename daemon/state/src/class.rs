//! The computed node class. Nodes of one class are equivalent for every constraint that uses no unique attribute.

use nomadd_model::Node;

/// `v1:` followed by a hash of the node's non-unique attributes that constraints can refer to.
pub fn computed_class(node: &Node) -> String {
    let mut hash = Fnv128::default();
    hash.write_str(&node.datacenter);
    hash.write_str(&node.node_class);
    hash.write_str(&node.node_pool);
    for map in [&node.attributes, &node.meta] {
        let non_unique = map.iter().filter(|(key, _)| !key.starts_with("unique."));
        for (key, value) in non_unique {
            hash.write_str(key);
            hash.write_str(value);
        }
        hash.write_separator();
    }
    for group in &node.node_resources.devices {
        hash.write_str(&group.vendor);
        hash.write_str(&group.kind);
        hash.write_str(&group.name);
        for (key, value) in group.attributes.iter().filter(|(key, _)| !key.starts_with("unique.")) {
            hash.write_str(key);
            hash.write_str(&format!("{value:?}"));
        }
        hash.write_separator();
    }
    format!("v1:{:016x}{:016x}", hash.0 as u64, (hash.0 >> 64) as u64)
}

/// 128-bit FNV-1a, which is stable across releases. A collision only causes a wasted scheduling attempt.
struct Fnv128(u128);

impl Default for Fnv128 {
    fn default() -> Self {
        Self(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d)
    }
}

impl Fnv128 {
    fn write_byte(&mut self, byte: u8) {
        self.0 = (self.0 ^ u128::from(byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b);
    }
    fn write_str(&mut self, text: &str) {
        text.bytes().for_each(|byte| self.write_byte(byte));
        self.write_separator();
    }
    /// Terminates a field, so that "ab","c" differs from "a","bc".
    fn write_separator(&mut self) {
        self.write_byte(0xff);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_depends_only_on_non_unique_attributes() {
        let class_with = |key: &str, value: &str| {
            let mut node = Node { datacenter: "dc1".into(), ..Node::default() };
            node.attributes.insert(key.into(), value.into());
            computed_class(&node)
        };
        assert_eq!(class_with("unique.hostname", "a"), class_with("unique.hostname", "b"));
        assert_ne!(class_with("kernel.name", "linux"), class_with("kernel.name", "plan9"));
        assert!(class_with("a", "bc").starts_with("v1:"));
        assert_ne!(class_with("a", "bc"), class_with("ab", "c"));
    }
}
