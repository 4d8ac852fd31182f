//! Benchmarks pulling and unpacking a large image against skopeo and umoci. Prints a line for `make bench` and asserts
//! no timing. `BENCH_MB=500 cargo test -p nomadd-image --release --test images bench -- --ignored --nocapture`

use std::time::Instant;

use serde_json::json;

use crate::build::{self, GZIP_MEDIA_TYPE, LayerBuilder, build_image};
use crate::pull::LocalRegistry;
use crate::support::{TestStore, run};

#[tokio::test]
#[ignore = "a benchmark that takes a minute"]
async fn bench_a_large_image() {
    let megabytes: usize = std::env::var("BENCH_MB").map_or(500, |text| text.parse().unwrap());
    let fixture = TestStore::new();
    // Five layers of 256 KB files that are half compressible, like typical binaries.
    let mut seed = 1_u64;
    let mut file = vec![0_u8; 256 << 10];
    let layers = (0..5).map(|layer| {
        let mut builder = LayerBuilder::new();
        for number in 0..megabytes * 4 / 5 {
            for (index, byte) in file.iter_mut().enumerate() {
                if index % 8 < 4 {
                    seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    *byte = (seed >> 56) as u8;
                }
            }
            builder = builder.file(&format!("f{layer}.{number}"), &file);
        }
        builder.gzip()
    });
    let built_image = build_image(layers.collect(), GZIP_MEDIA_TYPE, json!({}));
    let layout = build::write_layout(&fixture.path("layout"), &built_image, "1");
    let registry = LocalRegistry::new(fixture.temp_dir.path(), None);
    let name = registry.push(&layout, "1", "large:1");
    let (skopeo_copy, bundle) = (fixture.path("copied"), fixture.path("bundle"));
    let started_at = Instant::now();
    let (from, to) = (format!("docker://{name}"), format!("oci:{}:1", skopeo_copy.display()));
    run("skopeo", &["copy", "--insecure-policy", "--src-tls-verify=false", &from, &to]);
    run("umoci", &["unpack", "--image", &format!("{}:1", skopeo_copy.display()), bundle.to_str().unwrap()]);
    let baseline_seconds = started_at.elapsed().as_secs_f64();
    let started_at = Instant::now();
    fixture.pull(&name).await.unwrap();
    let benchmark_result = json!({
        "name": format!("image of {megabytes} MB from a local registry, pulled and unpacked; skopeo and umoci before it"),
        "unit": "s", "value": started_at.elapsed().as_secs_f64(), "goal": baseline_seconds,
    });
    println!("\n{benchmark_result}");
}
