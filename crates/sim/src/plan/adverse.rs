//! Adverse settings: timeouts and limits that are a poor fit for the hardware, the peers' settings or the load.

use super::{MILLISECOND, Plan, Profile, SECOND};
use crate::random::Random;
use scatter_core::config::Config;
use std::time::Duration;

/// The salt of this module's random stream.
const SALT: u64 = 0x3155_f175;

impl Plan {
    /// Applies adverse settings, depending on the profile.
    pub(super) fn draw_adverse_settings(&mut self) {
        let mut random = Random::new(self.seed ^ SALT);
        match self.profile {
            Profile::Slow => self.slow_down(&mut random),
            Profile::Busy => self.remove_think_time(&mut random),
            // Retain so few lanes (the deduplication records of client writes) that some are evicted while their writes
            // are still in flight.
            Profile::Ring | Profile::Everything if random.permille(250) => {
                self.max_lanes = random.between(2, 8) as usize;
                self.late_permille = random.between(50, 400) as u32;
            }
            // With this low limit, some leaders request longer leases than their followers grant.
            Profile::Clocks | Profile::HandOver if random.permille(250) => {
                self.config.lease_limit = self.config.lease * 5 / 4;
            }
            _ => {}
        }
    }

    /// Makes fsyncs or round trips slower than the default candidate timeout.
    fn slow_down(&mut self, random: &mut Random) {
        let usual = Config::default();
        if random.permille(600) {
            self.speed.min_fsync = random.spread(140 * MILLISECOND, 400 * MILLISECOND);
            self.speed.fsync_jitter = random.spread(MILLISECOND, 100 * MILLISECOND);
        } else {
            let least = random.spread(60 * MILLISECOND, 250 * MILLISECOND);
            (self.quality.min_delay, self.quality.delay_jitter) = (least, least / 4);
        }
        self.set_heartbeat(usual.heartbeat);
        // An operation may queue behind the previous operation and behind the running fsync.
        let write =
            2 * (self.quality.min_delay + self.quality.delay_jitter + self.speed.min_fsync + self.speed.fsync_jitter);
        self.client_timeout = self.client_timeout.max(15 * write);
        self.config.candidate_timeout = usual.candidate_timeout;
        self.config.disk_stall = usual.disk_stall.max(self.config.lease * 2);
        self.config.change_timeout = usual.change_timeout;
        self.config.change_limit = usual.change_timeout * 2;
        self.config.snapshot_timeout = usual.snapshot_timeout;
    }

    /// Removes the clients' think time. With a network delay of a few milliseconds, a few clients suffice to keep
    /// requests in flight.
    fn remove_think_time(&mut self, random: &mut Random) {
        (self.clients, self.lanes) = (random.between(2, 3) as usize, random.between(1, 2) as usize);
        self.think_time = 0;
        self.duration = random.between(2, 6) * SECOND;
        self.quality.min_delay = random.spread(MILLISECOND, 5 * MILLISECOND);
        self.quality.delay_jitter = self.quality.min_delay / 2;
        self.set_heartbeat(Config::default().heartbeat);
        // Keep the periodic probes between groups rare, so that they do not wake the leaders.
        self.config.probe_interval = Config::default().probe_interval;
    }

    /// Sets the heartbeat interval and the timeouts derived from it.
    fn set_heartbeat(&mut self, heartbeat: Duration) {
        let config = &mut self.config;
        config.heartbeat = heartbeat;
        config.lease = heartbeat * 6;
        config.election_min = config.lease + config.lease / 20;
        config.election_max = config.lease + config.lease / 2;
        config.group_resend = heartbeat * 2;
        config.membership_timeout = config.lease * 3;
    }
}
