//! HCL text to a syntax tree with positions, for every kind of file.
