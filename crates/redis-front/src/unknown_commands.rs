//! Refuses commands that don't exist here, and counts those of Redis by name: the metrics show what people miss.

use crate::arguments::Refusal;
use bytes::Bytes;
use metrics::counter;

/// The commands of Redis that this port lacks. Only they become labels: any other word may be a password that was typed without `AUTH`.
const NAMES: &str = "\
    acl asking bgrewriteaof bgsave bitfield bitfield_ro bitop bitpos blmove blmpop blpop brpop brpoplpush bzmpop \
    bzpopmax bzpopmin debug digest dump failover fcall fcall_ro function geoadd geodist geohash geopos georadius \
    georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore hexpire hexpireat hexpiretime \
    hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hrandfield hsetex httl lastsave latency lcs \
    lindex linsert llen lmove lmpop lolwut lpop lpos lpush lpushx lrange lrem lset ltrim memory migrate module \
    monitor move msetex object pfadd pfcount pfmerge psync publish pubsub replconf replicaof restore role rpop \
    rpoplpush rpush rpushx sadd save scard sdiff sdiffstore sentinel shutdown sinter sintercard sinterstore \
    sismember slaveof slowlog smembers smismember smove sort sort_ro spop spublish srandmember srem sscan ssubscribe \
    sunion sunionstore sunsubscribe swapdb sync waitaof xack xackdel xadd xautoclaim xclaim xdel xdelex xgroup xinfo \
    xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim zadd zcard zcount zdiff zdiffstore zincrby zinter \
    zintercard zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore \
    zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore \
    zrevrank zscan zscore zunion zunionstore";
/// The most bytes of arguments that the reply repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// The error that clients know from Redis. `words` are not empty.
pub(crate) fn refuse(words: &[Bytes]) -> Refusal {
    counter!("storaged_redis_unknown_commands_total", "command" => counted_name(&words[0])).increment(1);
    let mut shown = String::new();
    for word in &words[1..] {
        if shown.len() >= SHOWN_BYTES_MAX {
            break;
        }
        let word = &word[..word.len().min(SHOWN_BYTES_MAX - shown.len())];
        shown += &format!("'{}' ", word.escape_ascii());
    }
    let name = &words[0][..words[0].len().min(SHOWN_BYTES_MAX)];
    Refusal(format!("ERR unknown command '{}', with args beginning with: {shown}", name.escape_ascii()).into())
}

fn counted_name(word: &[u8]) -> &'static str {
    NAMES.split(' ').find(|name| name.as_bytes().eq_ignore_ascii_case(word)).unwrap_or("other")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a typed password in `/metrics`, which needs no token.
    #[test]
    fn only_commands_of_redis_become_labels() {
        assert_eq!(
            ["GeoAdd", "acl", "ZUNIONSTORE"].map(|word| counted_name(word.as_bytes())),
            ["geoadd", "acl", "zunionstore"]
        );
        for word in ["hunter2", "correct-horse-42", "geoadd2", "json.secret", ""] {
            assert_eq!(counted_name(word.as_bytes()), "other");
        }
    }
}
