//! Reports the results: the figures, their chart and the machine that measured them.

pub(crate) mod chart;
pub(crate) mod figure;
pub(crate) mod machine;
