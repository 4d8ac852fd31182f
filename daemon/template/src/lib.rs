//! Templates in Go syntax and tera: template and data to output.
