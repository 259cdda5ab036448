//! Runs the controller in front of a model of a node, in steps of one millisecond.

use super::*;
use std::collections::VecDeque;

/// The requests of this flow and of higher ones go to a group that never replies.
const STALLED_FLOW: u64 = 99;

struct Sent {
    flow: u64,
    sent: u64,
    timeout: u64,
}

/// Serves `per_ms` requests per millisecond in order, and replies `distance` milliseconds later.
struct Model {
    controller: Controller<Sent>,
    cost: u32,
    per_ms: usize,
    distance: u64,
    now: u64,
    serving: VecDeque<(Ticket, Sent)>,
    replying: VecDeque<(u64, Ticket, Sent)>,
    /// The flow and the latency of each request that finished in time.
    served: Vec<(u64, u64)>,
    late: usize,
    refused_early: usize,
    expired: usize,
}

impl Model {
    fn new(per_ms: usize, distance: u64) -> Self {
        let controller = Controller::new(WindowLimits::STANDARD, 1 << 30);
        let (now, serving, replying, served, late, refused_early, expired) = Default::default();
        Self { controller, cost: 1, per_ms, distance, now, serving, replying, served, late, refused_early, expired }
    }

    fn instant(&self) -> Instant {
        Instant(self.now * 1_000_000)
    }

    fn send(&mut self, flow: u64, count: usize, timeout: u64) {
        let (now, left) = (self.instant(), Duration::from_millis(timeout));
        let group = GroupId(u64::from(flow >= STALLED_FLOW));
        let asked =
            Request { sender: flow, group, demand: Demand { cost: self.cost, ..Demand::of_bytes(0) }, timeout: left };
        for request in (0..count).map(|_| Sent { flow, sent: self.now, timeout }) {
            match self.controller.try_start(now, asked) {
                Some(ticket) => self.serving.push_back((ticket, request)),
                None => {
                    let queued = self.controller.enqueue(now, asked, request);
                    self.refused_early += usize::from(queued.is_err());
                }
            }
        }
    }

    /// Calls `arrivals` once in each of `millis` steps.
    fn run(&mut self, millis: u64, arrivals: impl Fn(&mut Self)) {
        for _ in 0..millis {
            arrivals(self);
            self.now += 1;
            let now = self.instant();
            self.serving.retain(|(_, request)| request.flow < STALLED_FLOW);
            for (ticket, request) in self.serving.drain(..self.per_ms.min(self.serving.len())) {
                self.replying.push_back((self.now + self.distance, ticket, request));
            }
            while let Some((_, ticket, request)) = self.replying.pop_front_if(|(at, ..)| *at <= self.now) {
                self.controller.finish(now, ticket, true);
                match self.now - request.sent {
                    latency if latency <= request.timeout => self.served.push((request.flow, latency)),
                    _ => self.late += 1,
                }
            }
            while let Some(started) = self.controller.next(now, |_| self.expired += 1) {
                self.serving.push_back(started);
            }
        }
    }

    fn forget_results(&mut self) {
        (self.served, self.late, self.refused_early, self.expired) = Default::default();
    }

    fn longest_latency(&self, flow: u64) -> u64 {
        self.served.iter().filter(|served| served.0 == flow).map(|served| served.1).max().unwrap()
    }
}

#[test]
fn overload_keeps_the_rate_refuses_early_and_ends_quickly() {
    for (distance, timeout) in [(0, 50), (0, 500), (0, 5000), (150, 500)] {
        let mut model = Model::new(4, distance);
        let overload = |model: &mut Model| {
            model.send(1, 40, timeout);
            model.send(2, usize::from(model.now.is_multiple_of(10)), timeout);
        };
        model.run(1000, |model| model.send(1, 1, timeout));
        model.run(10_000, overload);
        model.forget_results();
        model.run(5000, overload);
        let case = format!("{distance} ms away, timeout of {timeout} ms");
        assert!(model.served.len() >= 19_000 && model.late == 0, "{case}: {} late", model.late);
        assert!(model.expired * 10 < model.refused_early, "{case}: {} expired", model.expired);
        assert!(model.longest_latency(2) <= distance + 150, "{case}: the light flow waits");
        assert!(model.controller.time_full(model.instant()) > Duration::from_secs(14), "{case}: overload is load");
        model.run(1500, |_| {});
        model.forget_results();
        model.run(1000, |model| model.send(1, 1, timeout));
        assert_eq!(model.longest_latency(1), distance + 1, "{case}");
    }
}

#[test]
fn burst_that_can_finish_in_time_is_served() {
    for distance in [0, 200] {
        let mut model = Model::new(4, distance);
        model.controller.set_distance(Duration::from_millis(distance));
        model.send(1, 12_000, 5000);
        model.run(5000, |_| {});
        assert_eq!(model.served.len(), 12_000, "{distance} ms away");
    }
}

#[test]
fn distance_and_a_short_outage_are_not_overload() {
    let mut model = Model::new(100, 1);
    let load = |model: &mut Model| model.send(1, 10, 2000);
    model.run(1000, load);
    model.per_ms = 0;
    model.run(500, load);
    model.per_ms = 100;
    model.run(1000, load);
    model.distance = 300;
    model.controller.set_distance(Duration::from_millis(300));
    model.run(10_000, load);
    model.run(2000, |_| {});
    assert_eq!(model.served.len(), 125_000);
}

#[test]
fn window_recovers_if_the_disk_becomes_slow() {
    let mut model = Model { cost: 20, ..Model::new(100, 1) };
    let load = |model: &mut Model| model.send(1, 1, 5000);
    model.run(1000, load);
    model.distance = 250;
    model.run(40_000, load);
    model.forget_results();
    model.run(1000, load);
    assert_eq!((model.served.len(), model.longest_latency(1)), (1000, 251));
}

#[test]
fn bulk_requests_keep_the_queue_short_and_yield() {
    // Returns the requests per second, and the number that wait behind the window.
    let measure = |distance, yields| {
        let mut model = Model { controller: Controller::new(WindowLimits::BULK, 1 << 30), ..Model::new(1, distance) };
        model.cost = 256;
        model.send(1, 100_000, 1_000_000);
        model.run(20_000, |_| {});
        model.forget_results();
        model.run(1000, |model| {
            let now = model.instant();
            if yields {
                model.controller.yield_to_others(now);
            }
        });
        (model.served.len(), model.serving.len())
    };
    for distance in [9, 60, 150] {
        let (rate, queued) = measure(distance, false);
        assert!(
            rate >= 950 && queued <= 10 + distance as usize / 3,
            "{distance} ms away: {rate} per second, {queued} queued"
        );
    }
    assert!((20..60).contains(&measure(9, true).0));
}

#[test]
fn window_for_large_writes_does_not_mistake_an_earlier_backlog_for_their_latency() {
    // Returns the most writes in progress at once. Each takes 25 ms, and four are in the log when yielding begins.
    let most_in_progress = |limits| {
        let (demand, timeout) = (Demand::of_bytes(1 << 20), Duration::from_secs(5));
        let request = Request { sender: 1, group: GroupId(1), demand, timeout };
        let (mut window, mut now, mut log) = (Window::new(limits), Instant(0), VecDeque::new());
        let mut most = 0;
        for step in 0..20 {
            while window.opens_at() <= now {
                log.push_back(window.start(now, request));
            }
            most = most.max(log.len());
            now = now.after(Duration::from_millis(if step == 0 { 125 } else { 25 }));
            window.finish(now, log.pop_front().unwrap(), true);
        }
        most
    };
    assert_eq!(most_in_progress(WindowLimits::LARGE), 2);
    assert!(most_in_progress(WindowLimits::BULK) >= 4);
}

#[test]
fn slow_bulk_request_lengthens_the_next_pause() {
    let (mut window, mut now) = (Window::new(WindowLimits::BULK), Instant(0));
    let request = Request { sender: 1, group: GroupId(1), demand: Demand::CUT_PAGE, timeout: Duration::from_secs(5) };
    let pauses = [5, 30, 5, 150].map(|millis| {
        window.yield_to_others(now);
        let (started, ticket) = (now, window.start(now, request));
        window.finish(now.after(Duration::from_millis(millis)), ticket, true);
        now = window.opens_at();
        now.since(started).as_millis()
    });
    assert!(matches!(pauses, [20, 120, 20..30, 200]), "{pauses:?}");
}

#[test]
fn stalled_group_does_not_block_the_others() {
    let mut model = Model::new(4, 0);
    (0..50).for_each(|flow| model.send(STALLED_FLOW + flow, 100, 5000));
    model.run(3000, |model| model.send(1, 1, 1000));
    assert_eq!(model.served.len(), 3000);
}

#[test]
fn statistics_count_only_the_time_in_the_queue() {
    let mut controller = Controller::new(WindowLimits::BULK, 1 << 20);
    let request = Request { sender: 1, group: GroupId(1), demand: Demand::READ, timeout: Duration::from_secs(5) };
    let at = |millis| Instant(0).after(Duration::from_millis(millis));
    let ticket = controller.try_start(at(1), request).unwrap();
    controller.enqueue(at(2), request, ()).unwrap();
    controller.finish(at(9), ticket, false);
    assert!(controller.next(at(9), drop).is_some());
    assert_eq!(controller.statistics(), Statistics { limit: 1.0, delayed: 1, waited: Duration::from_millis(7) });
}

#[test]
fn large_writes_on_a_slow_disk_are_not_overload() {
    for cost in [130, 1024, 4096] {
        let mut model = Model { cost, ..Model::new(1, 150) };
        model.run(20_000, |model| model.send(1, usize::from(model.now.is_multiple_of(20)), 5000));
        model.run(1000, |_| {});
        assert_eq!(model.served.len(), 1000, "cost {cost}");
    }
}

#[test]
fn large_writes_shrink_the_window_when_the_node_becomes_slower() {
    let mut model = Model { cost: 256, ..Model::new(8, 1) };
    let overload = |model: &mut Model| model.send(1, 10, 2000);
    model.run(5000, overload);
    model.per_ms = 1;
    model.run(20_000, overload);
    assert!((1..200).contains(&model.serving.len()), "{} in progress", model.serving.len());
}

#[test]
fn job_yields_for_a_third_of_its_timeout_and_is_never_shed() {
    let mut model = Model { controller: Controller::new(WindowLimits::BULK, 1 << 30), ..Model::new(0, 0) };
    model.send(1, 100, 3000);
    model.run(999, |_| {});
    assert_eq!(model.expired, 0);
    model.run(1, |_| {});
    assert_eq!(model.expired + model.serving.len(), 100);
    model.send(1, 100, 3000);
    assert_eq!(model.refused_early, 0);
}

#[test]
fn mixed_sizes_on_a_jittery_disk_are_not_overload() {
    let mut model = Model::new(10, 0);
    model.run(30_000, |model| {
        let step = model.now / 25;
        model.cost = [130, 1, 1024, 1, 1024, 1, 4096, 1][step as usize % 8];
        // One fsync in five is slow, and 1 MiB adds 50 ms.
        model.distance = if step.is_multiple_of(5) { 150 } else { 40 } + u64::from(model.cost) / 20;
        model.send(model.cost.min(2).into(), usize::from(model.now.is_multiple_of(25)), 5000);
    });
    model.run(5000, |_| {});
    assert_eq!(model.served.len(), 1200);
    assert!(model.longest_latency(1) < 1000, "small writes took {} ms", model.longest_latency(1));
}
