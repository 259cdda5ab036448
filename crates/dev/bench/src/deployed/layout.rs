//! Checks that the keys are spread over the groups, and the leaders over the nodes.

use scatter_core::ring::Key;

use crate::error::BoxError;
use crate::operator::Group;
use crate::workload::key_text;

/// Describes the distribution of leaders and keys. Fails if a node leads no group, or if a group owns less than half
/// of an equal share of the keys.
pub(super) fn describe(groups: &[Group], nodes: &[String], keys: u64) -> Result<String, BoxError> {
    let mut owned = vec![0_u64; groups.len()];
    for number in 0..keys {
        let position = Key::new(key_text(number).into_bytes())?.position();
        let hash = u128::from(u64::from_be_bytes(position.0[..8].try_into()?));
        let owner = groups.iter().position(|group| (group.span.0..group.span.1).contains(&hash));
        owned[owner.ok_or("the ring has a gap")?] += 1;
    }
    let (fewest, most) = (owned.iter().copied().min().unwrap_or(0), owned.iter().copied().max().unwrap_or(0));
    let led = Vec::from_iter(nodes.iter().map(|node| groups.iter().filter(|group| group.leader == *node).count()));
    let text = format!(
        "Scatter's nodes led {} groups, each with {} to {} keys",
        Vec::from_iter(led.iter().map(ToString::to_string)).join(" + "),
        scatter_figure::with_commas(fewest as f64),
        scatter_figure::with_commas(most as f64)
    );
    if led.contains(&0) || fewest * 2 * (groups.len() as u64) < keys {
        return Err(format!("the load is not spread: {text}").into());
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_testbed::ring::RING_SIZE;

    #[test]
    fn concentrated_keys_or_leaders_are_refused() {
        let layout = |boundary: u128, second_leader: &str| {
            let groups = [((0, boundary), "a"), ((boundary, RING_SIZE), second_leader)];
            let groups = groups.map(|(span, leader)| Group { span, leader: leader.to_owned(), ..Group::default() });
            describe(&groups, &["a", "b"].map(str::to_owned), 1_000)
        };
        assert!(layout(RING_SIZE / 2, "b").unwrap().contains("led 1 + 1 groups"));
        assert!(layout(RING_SIZE / 2, "a").is_err());
        assert!(layout(RING_SIZE / 16, "b").is_err());
    }
}
