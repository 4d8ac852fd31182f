//! The web UI's bundle, embedded in the agent.
//!
//! The build script bundles the TypeScript in `web/` and compresses each file. In a build without Node.js the bundle is
//! a single placeholder page.

/// One file of the bundle.
#[derive(Debug)]
pub struct Asset {
    /// The path below `/ui/`.
    pub path: &'static str,
    /// The value of `Content-Type`.
    pub content_type: &'static str,
    /// The content, compressed with gzip.
    pub gzip: &'static [u8],
    /// The value of `ETag`, with its quotes.
    pub etag: &'static str,
    /// Whether the name contains a hash of the content, so that browsers may cache the file for ever.
    pub immutable: bool,
}

/// The policy that the UI is written for: scripts and connections come from the agent alone.
///
/// Inline styles are allowed because xterm.js creates `<style>` elements and has no way to give them a nonce. They
/// cannot leak anything, since no other host may be contacted.
pub const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

// Defines `INDEX` and `ASSETS`.
include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// The file at a path below `/ui/`, given without that prefix.
pub fn asset(path: &str) -> Option<&'static Asset> {
    ASSETS.iter().chain([&INDEX]).find(|asset| asset.path == path)
}

/// The index page, which is served for every path below `/ui/` that is not an asset.
pub fn index() -> &'static Asset {
    &INDEX
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn decompress(asset: &Asset) -> String {
        let mut text = String::new();
        flate2::read::GzDecoder::new(asset.gzip).read_to_string(&mut text).unwrap();
        text
    }

    /// The assets that the index page loads immediately.
    fn initial_assets() -> Vec<&'static Asset> {
        let page = decompress(index());
        let paths = page.split('"').filter_map(|part| part.strip_prefix("/ui/"));
        paths.map(|path| asset(path).unwrap_or_else(|| panic!("{path} is not in the bundle"))).collect()
    }

    #[test]
    fn initial_load_is_within_the_size_limit() {
        let size = index().gzip.len() + initial_assets().iter().map(|asset| asset.gzip.len()).sum::<usize>();
        assert!(size <= 150_000, "{size} bytes");
    }

    #[test]
    fn only_the_index_page_is_revalidated() {
        assert!(!index().immutable && decompress(index()).starts_with("<!doctype html>"));
        assert!(ASSETS.iter().all(|asset| asset.immutable));
        assert!(asset("../Cargo.toml").is_none());
    }
}
