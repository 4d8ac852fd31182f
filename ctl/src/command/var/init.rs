//! `var init`: writes an example variable specification.

use std::path::Path;

use crate::command::arguments;
use crate::failure::CommandResult;
use crate::specfile::{self, Syntax};

const HCL: &str = r#"# Store this variable with: nomadctl var put @FILE
# A path on the command line replaces the one here. Templates of the job "example" read this one with nomadVar.
path = "nomad/jobs/example"

# namespace = "default"

# Keys and values may have 64 KiB together. A key without dots is easier to use in a template.
items {
  key1 = "value 1"
  key2 = "value 2"
}
"#;

const JSON: &str = r#"{
  "Namespace": "default",
  "Path": "nomad/jobs/example",
  "Items": {
    "key1": "value 1",
    "key2": "value 2"
  }
}
"#;

/// Arguments of `var init`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The file [default: spec.nv.hcl, spec.nv.json]
    file: Vec<String>,
    /// The syntax [default: by the file's name]
    #[arg(long, value_name = "SYNTAX")]
    out: Option<Syntax>,
    /// Do not print a message
    #[arg(long)]
    quiet: bool,
}

pub fn run(args: &Args) -> CommandResult {
    let file_argument = arguments::at_most_one(&args.file, "<filename>", "var init")?;
    let syntax_from_extension =
        if file_argument.is_some_and(|file| file.ends_with(".json")) { Syntax::Json } else { Syntax::Hcl };
    let (default_file, text) = match args.out.unwrap_or(syntax_from_extension) {
        Syntax::Hcl => ("spec.nv.hcl", HCL),
        Syntax::Json => ("spec.nv.json", JSON),
    };
    let file = file_argument.unwrap_or(default_file);
    specfile::write_private(Path::new(file), text.as_bytes())?;
    if !args.quiet {
        println!("Example variable specification written to {file}");
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::var::spec;

    #[test]
    fn both_examples_have_the_same_items() {
        let (hcl, json) = (spec::parse("a.hcl", HCL).unwrap(), spec::parse("a.json", JSON).unwrap());
        assert_eq!((hcl.items.len(), &hcl.path, &hcl.items), (2, &json.path, &json.items));
    }
}
