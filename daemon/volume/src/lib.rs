//! Volumes on a node: the CSI client, host volume plugins and mounts.
