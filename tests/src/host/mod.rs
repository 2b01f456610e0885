//! The test machine's programs, processes, ports and directories.

pub mod binary;
pub mod ports;
pub mod process;
pub mod released;
pub mod test_directory;
pub mod tree;
