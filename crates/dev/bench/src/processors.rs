//! The processors that a thread may run on. Threads and programs that it starts inherit them.

use std::io;

/// Some of the machine's processors, by number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Processors(Vec<usize>);

impl Processors {
    /// Those of the calling thread.
    pub fn own() -> io::Result<Self> {
        // SAFETY: the set is an array of integers, for which zero is a value; the call writes no more than its size.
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

    /// Two halves, if there are at least two.
    #[must_use]
    pub fn halves(&self) -> Option<(Self, Self)> {
        let (first, second) = self.0.split_at(self.0.len() / 2);
        (!first.is_empty()).then(|| (Self(first.to_vec()), Self(second.to_vec())))
    }

    /// Each by itself.
    pub fn each(&self) -> impl Iterator<Item = Self> + '_ {
        self.0.iter().map(|number| Self(vec![*number]))
    }

    /// Confines the calling thread to these.
    pub fn enter(&self) -> io::Result<()> {
        // SAFETY: as in `own`, from whose set the numbers are.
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
    fn a_new_thread_has_the_processors_of_the_one_that_starts_it() {
        let one = Processors(Processors::own().expect("told").0[..1].to_vec());
        assert_eq!(one.halves(), None);
        one.enter().expect("allowed");
        assert_eq!(std::thread::spawn(Processors::own).join().expect("no panic").expect("told"), one);
    }
}
