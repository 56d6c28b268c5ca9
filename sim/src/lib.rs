//! claviger-sim: the same node in a simulated world. Clock, entropy, disk and network are behind the seams; what is in
//! front of them is the code that runs in production. One seed, one run, every time.

pub mod api;
mod approvals;
pub mod bare;
pub mod clients;
pub mod clock;
pub mod command;
pub mod dice;
pub mod disk;
pub mod entropy;
pub mod eye;
pub mod faults;
pub mod history;
pub mod hsm;
pub mod hunt;
pub mod invariants;
pub mod key_lifecycle;
mod last_file;
pub mod network;
pub mod papers;
pub mod people;
pub mod plan;
pub mod recovery;
pub mod registrar;
pub mod rehearsal;
pub mod report;
pub mod resharing;
pub mod rotation;
pub mod run;
pub mod scene;
pub mod sharing;
pub mod shrink;
pub mod stranger;
pub mod swarm;
pub mod test_cluster;
pub mod trace;
pub mod watch;
