//! The Lua scripts, which the server runs atomically.
//!
//! Lua's numbers have 53 bits, so tokens are compared as decimal strings of equal length. Each
//! script is safe to send twice.

use std::sync::LazyLock;

use redis::Script;

/// Stores a token, and returns the number of this claim and the position. Returns nil if a higher
/// token is stored.
///
/// Keys: the position and the active version. Arguments: the token, and the active version to store
/// if that key is lost, or 0.
pub(super) static CLAIM: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local token = redis.call('HGET', KEYS[1], 'token')
        if token and token > ARGV[1] then return false end
        redis.call('HSET', KEYS[1], 'token', ARGV[1])
        if ARGV[2] ~= '0' then redis.call('SETNX', KEYS[2], ARGV[2]) end
        local claim = redis.call('HINCRBY', KEYS[1], 'claim', 1)
        redis.call('HSETNX', KEYS[1], 'position', '0')
        return {claim, redis.call('HGET', KEYS[1], 'position')}",
    )
});

/// Writes entries and the position, and returns whether the shard was as expected. An empty state
/// removes the entry.
///
/// Keys: the position, the active version, and the entries. Arguments: the token, the claim, the
/// old and the new position, the active version as for [`CLAIM`], the shard, the lifetime in
/// milliseconds or 0, and each entry's sequence number and state.
pub(super) static WRITE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local at = redis.call('HMGET', KEYS[1], 'token', 'claim', 'position')
        if at[1] ~= ARGV[1] or at[2] ~= ARGV[2] or at[3] ~= ARGV[3] then return 0 end
        if ARGV[5] ~= '0' then redis.call('SETNX', KEYS[2], ARGV[5]) end
        for i = 3, #KEYS do
            local seq, state = ARGV[2 * i + 2], ARGV[2 * i + 3]
            if state == '' then
                redis.call('DEL', KEYS[i])
            else
                redis.call('HSET', KEYS[i], 'state', state, 'seq', seq, 'shard', ARGV[6])
                if ARGV[7] ~= '0' then redis.call('PEXPIRE', KEYS[i], ARGV[7]) end
            end
        end
        redis.call('HSET', KEYS[1], 'position', ARGV[4])
        return 1",
    )
});

/// Removes those of the entries that belong to a shard, and sets its position to zero. Returns
/// whether the token was as expected.
///
/// Keys: the position and the entries. Arguments: the token and the shard.
pub(super) static CLEAR: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('HGET', KEYS[1], 'token') ~= ARGV[1] then return 0 end
        for i = 2, #KEYS do
            if redis.pcall('HGET', KEYS[i], 'shard') == ARGV[2] then redis.call('DEL', KEYS[i]) end
        end
        redis.call('HSET', KEYS[1], 'position', '0')
        return 1",
    )
});

/// Sets the active version, and returns whether it did. Only a worker that knows of a later version
/// may roll it back.
///
/// Keys: the position and the active version. Arguments: the token, the version, and the active
/// version that the worker last saw.
pub(super) static ACTIVATE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('HGET', KEYS[1], 'token') ~= ARGV[1] then return 0 end
        local active = redis.call('GET', KEYS[2]) or '0'
        if tonumber(active) > tonumber(ARGV[2]) and active ~= ARGV[3] then return 0 end
        redis.call('SET', KEYS[2], ARGV[2])
        return 1",
    )
});

/// Returns an entity's state in the active version, or nil.
///
/// Keys: the active version. Arguments: the entry's key before and after the version.
pub(super) static READ: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local active = redis.call('GET', KEYS[1])
        return active and redis.call('HGET', ARGV[1] .. active .. ARGV[2], 'state')",
    )
});
