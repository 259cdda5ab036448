//! CPU affinity of threads. New threads and child processes inherit the affinity.

use std::io;

/// A set of CPU numbers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CpuSet(Vec<usize>);

impl CpuSet {
    /// Returns the CPUs on which the calling thread may run.
    pub fn current() -> io::Result<Self> {
        // SAFETY: the set is an array of integers, so all zeroes are valid. The call writes at most the given size.
        let (result, set) = unsafe {
            let mut set: libc::cpu_set_t = std::mem::zeroed();
            (libc::sched_getaffinity(0, size_of_val(&set), &raw mut set), set)
        };
        // SAFETY: every number is within the set.
        let has = |number: &usize| unsafe { libc::CPU_ISSET(*number, &set) };
        if result == 0 {
            Ok(Self((0..size_of_val(&set) * 8).filter(has).collect()))
        } else {
            Err(io::Error::last_os_error())
        }
    }

    /// Returns one set for each single CPU.
    pub fn each(&self) -> impl Iterator<Item = Self> + '_ {
        self.0.iter().map(|number| Self(vec![*number]))
    }

    /// Pins the calling thread to these CPUs.
    pub fn pin_thread(&self) -> io::Result<()> {
        // SAFETY: a zeroed set is valid. The CPU numbers come from a `cpu_set_t`, so they are in range.
        let result = unsafe {
            let mut set: libc::cpu_set_t = std::mem::zeroed();
            self.0.iter().for_each(|number| libc::CPU_SET(*number, &mut set));
            libc::sched_setaffinity(0, size_of_val(&set), &raw const set)
        };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_thread_inherits_affinity() {
        let one = CpuSet(CpuSet::current().expect("affinity is readable").0[..1].to_vec());
        one.pin_thread().expect("affinity can be set");
        assert_eq!(std::thread::spawn(CpuSet::current).join().expect("no panic").expect("affinity is readable"), one);
    }
}
