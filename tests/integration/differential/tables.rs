//! Edge cases as `(name, script)`, one per line.
//!
//! The language is described in `metastore_tests::script`. Each case starts without keys or leases,
//! but with the history of the earlier cases. `@N` is the revision at the start of the case, plus
//! N.

/// Cases that need a store without history.
pub const EMPTY_STORE: &[(&str, &str)] = &[
    ("revision begins at 1", "get a; put a 1; get a; get a rev=1; get a rev=2; get a rev=3"),
    (
        "compaction at 0 succeeds once",
        "compact 0; compact 0; compact 1; compact 1; put a 1; compact 2",
    ),
    ("hash of an empty store", "hashkv 0; hashkv 1; hashkv 2"),
    (
        "watch from the first revision",
        "put a 1; put b 2; watch w * start=1; watch w * start=2; settle",
    ),
    ("status of an empty store", "status"),
    // This needs a fresh store: after the alarm and defragment cases, etcd exits when it lowers its
    // cluster version.
    (
        "a cancelled downgrade",
        "downgrade enable 3.6; downgrade enable 3.6; downgrade enable 3.5; downgrade validate 3.5; downgrade cancel",
    ),
    ("negative compaction", "compact -1; put a 1; compact -1"),
    ("delete in an empty store", "del *; del a; get a; put a 1"),
    ("serializable read in an empty store", "get * serializable; get * count_only serializable"),
];

/// Range and RangeStream.
pub const RANGE: &[(&str, &str)] = &[
    ("header revision is the current one", "put a 1; put a 2; put a 3; get a rev=@1"),
    ("empty key", "get ''; get ''..b; get ''..; get '' rev=1000000; get '' sort=9"),
    (
        "whole key space",
        "put a 1; put \\x00 2; put \\xff 3; get *; get \\x00..; get a..; get \\x00",
    ),
    (
        "reversed and empty ranges",
        "put a 1; put b 2; get b..a; get a..a; get b..a count_only; get a..b",
    ),
    ("prefix of 0xff", "put \\xff\\xff 1; put \\xff 2; get \\xff*; get \\xff\\xff*"),
    ("future revision", "get a rev=@1; put a 1; get a rev=@1; get a rev=@2; get * rev=1000000"),
    ("negative revision is the latest", "put a 1; get a rev=-1; get a rev=-1000"),
    (
        "limit and more",
        "put a 1; put b 2; put c 3; get * limit=2; get * limit=3; get * limit=4; get * limit=1; get * limit=0; get * limit=-1",
    ),
    ("limit with a single key", "put a 1; get a limit=1; get a limit=5; get z limit=1"),
    (
        "count ignores limit and filters",
        "put a 1; put b 2; put c 3; get * limit=1 minmod=@2; get * minmod=@2; get * maxmod=@1; get * limit=1 maxmod=@2",
    ),
    (
        "count only",
        "put a 1; put b 2; get * count_only; get * count_only limit=1; get a count_only; get z count_only; get * count_only rev=@1; get * count_only minmod=@2; get * count_only sort=desc by=val",
    ),
    (
        "keys only",
        "grant 7 100; put a 1 lease=7; put b 2; get * keys_only; get * keys_only sort=desc by=val; get * keys_only sort=asc by=val; get * keys_only sort=desc by=mod; get * keys_only limit=1; get a keys_only; get a keys_only rev=@1; get * keys_only count_only",
    ),
    (
        "keys only of deleted and re-created keys",
        "put a 1; put a 2; del a; put a 3; put a 4; get a keys_only; get a keys_only rev=@2; get a keys_only rev=@4; get a keys_only rev=@5",
    ),
    (
        "keys only, with each sort target",
        "put a 3; put b 1; put c 2; get * keys_only sort=asc by=ver; get * keys_only sort=desc by=create; get * keys_only sort=asc by=mod; get * keys_only by=val; get * keys_only by=key sort=desc",
    ),
    (
        "sort by key",
        "put b 1; put a 2; put c 3; get * sort=asc; get * sort=desc; get * sort=none; get * sort=desc limit=2; get * sort=asc limit=2",
    ),
    (
        "sort by value",
        "put a 3; put b 1; put c 2; get * sort=asc by=val; get * sort=desc by=val; get * by=val; get * sort=desc by=val limit=1; get * sort=asc by=val limit=2",
    ),
    (
        "sort by version",
        "put a 1; put b 1; put b 2; put c 1; put c 2; put c 3; get * sort=asc by=ver; get * sort=desc by=ver; get * by=ver; get * sort=desc by=ver limit=2",
    ),
    (
        "sort by create revision",
        "put c 1; put b 1; put a 1; put c 2; get * sort=asc by=create; get * sort=desc by=create; get * by=create; get * sort=asc by=create limit=1",
    ),
    (
        "sort by mod revision",
        "put c 1; put b 1; put a 1; put c 2; get * sort=asc by=mod; get * sort=desc by=mod; get * by=mod",
    ),
    (
        "equal values keep their order",
        "put a 1; put b 1; put c 1; get * sort=asc by=val; get * sort=desc by=val",
    ),
    (
        "unknown sort enum values",
        "put a 1; get * sort=3; get * by=5; get * sort=-1; get * by=-1; get a sort=99; get '' by=99",
    ),
    (
        "revision filters",
        "put a 1; put b 2; put a 3; get * minmod=@2; get * maxmod=@2; get * mincreate=@2; get * maxcreate=@1; get * minmod=@2 maxmod=@2; get * mincreate=@1 maxcreate=@1 minmod=@3; get * minmod=-1; get * maxmod=-1; get * maxcreate=-5",
    ),
    (
        "filters of a single key",
        "put a 1; get a minmod=@2; get a maxmod=@1; get a mincreate=@5; get a maxcreate=@5",
    ),
    (
        "filters and sort and limit",
        "put a 1; put b 2; put c 3; put d 4; get * minmod=@2 limit=2; get * minmod=@2 limit=3; get * minmod=@2 limit=2 sort=desc by=mod; get * maxmod=@3 limit=3; get * maxmod=@3 limit=4",
    ),
    (
        "historical read",
        "put a 1; put b 1; put a 2; del b; put b 3; get * rev=@1; get * rev=@2; get * rev=@3; get * rev=@4; get * rev=@5; get b rev=@4",
    ),
    (
        "paging at a revision",
        "put a 1; put b 1; put c 1; get * limit=2 rev=@3; put bb 1; del c; get b\\x00.. limit=2 rev=@3; get b\\x00.. limit=2",
    ),
    (
        "serializable",
        "put a 1; get a serializable; get * serializable rev=@1; get a serializable rev=1000000",
    ),
    (
        "keys with zero bytes",
        "put a 1; put a\\x00 2; put a\\x00\\x00 3; get a..a\\x00; get a\\x00; get a..a\\x00\\x00; get a*; get a\\x00.. limit=1",
    ),
    (
        "range end directly after key",
        "put a 1; put b 2; get a..a\\x00; get a..a\\x01; get a..b\\x00",
    ),
    ("range starting at the zero byte", "put a 1; get \\x00..\\x01; get \\x00..b"),
    (
        "range stream",
        "put a 1; put b 2; put c 3; stream *; stream a; stream z; stream * limit=2; stream * limit=3; stream * count_only; stream * keys_only; stream * rev=@2; stream * rev=1000000; stream b..; stream * serializable; stream ''; stream * limit=-1; stream b..a",
    ),
    (
        "range stream rejects sorting and filters",
        "put a 1; stream * sort=desc; stream * by=val; stream * sort=asc by=key; stream * sort=none by=mod; stream * minmod=1; stream * maxmod=5; stream * mincreate=1; stream * maxcreate=5; stream * sort=9; stream '' sort=desc; stream * minmod=-1",
    ),
    (
        "range stream of many keys",
        "put k01 1; put k02 2; put k03 3; put k04 4; put k05 5; put k06 6; put k07 7; put k08 8; put k09 9; put k10 1; put k11 1; put k12 1; put k13 1; stream k*; stream k* limit=12; stream k* limit=10; stream k* limit=11; stream k* limit=-1; stream k* limit=-20 count_only; stream k* keys_only; stream k* count_only limit=2",
    ),
    (
        "range stream below the compact revision",
        "put a 1; put a 2; put a 3; compact @2; stream a rev=@1; stream a rev=@2; stream a rev=@3",
    ),
    (
        "large values",
        "put a v~100000; put b w~1000000; get *; get * limit=1; stream *; stream * keys_only",
    ),
];

pub const PUT_AND_DELETE: &[(&str, &str)] = &[
    ("metadata", "put a 1; put a 2; put a 3; get a; get a rev=@2; put b 1; get b"),
    ("prev_kv", "put a 1 prev; put a 2 prev; del a; put a 3 prev; get a"),
    ("empty value", "put a ''; get a; put a '' prev; put a x prev"),
    ("empty key", "put '' 1; del ''; del ''..b; put '' '' ignore_value; del '' prev"),
    (
        "ignore_value",
        "put a 1; put a '' ignore_value; get a; put a 2 ignore_value; put b '' ignore_value; put b 1 ignore_value; del a; put a '' ignore_value",
    ),
    (
        "ignore_lease",
        "grant 7 100; put a 1 lease=7; put a 2 ignore_lease; get a; put a 3 ignore_lease lease=7; put b 1 ignore_lease; put a 4; get a; put a 5 ignore_lease; get a",
    ),
    (
        "ignore_value and ignore_lease",
        "grant 7 100; put a 1 lease=7; put a '' ignore_lease ignore_value prev; get a; put b '' ignore_lease ignore_value; put a x ignore_lease ignore_value; put a '' ignore_lease ignore_value lease=7; put '' x ignore_value lease=7 ignore_lease",
    ),
    (
        "unknown lease",
        "put a 1 lease=99; get a; put a 1; put a 2 lease=99; get a; put a 1 lease=-1; get a",
    ),
    (
        "put without lease detaches the key",
        "grant 7 100; put a 1 lease=7; ttl 7 keys; put a 2; ttl 7 keys; revoke 7; get a",
    ),
    (
        "put with another lease reattaches the key",
        "grant 7 100; grant 8 100; put a 1 lease=7; put a 2 lease=8; ttl 7 keys; ttl 8 keys; revoke 7; get a; revoke 8; get a",
    ),
    (
        "delete without match creates no revision",
        "put a 1; del b; get a; del b..c; del a prev; del a prev; get a",
    ),
    (
        "delete of several keys at one revision",
        "put a 1; put b 2; put c 3; del a..c prev; get *; get * rev=@3; del * prev; get *",
    ),
    (
        "delete ranges",
        "put a 1; put b 2; put c 3; del c..a; del b..b; del b..; get *; del *; get *",
    ),
    (
        "delete and create again",
        "put a 1; put a 2; del a; put a 3; get a; get a rev=@2; get a rev=@3",
    ),
    ("prefix delete", "put a 1; put aa 2; put b 3; del a*; get *; put \\xff 1; del \\xff*; get *"),
    ("large value", "put a v~1400000; get a; put a 1 prev"),
    ("request too large", "put a v~1572864; put a v~1572700; put a v~1600000; get a"),
    ("binary keys", "put \\x00 1; put \\x00\\x00 2; put \\xff\\xfe 3; get *; del \\x00; get *"),
    (
        "delete detaches from the lease",
        "grant 7 100; put a 1 lease=7; del a; ttl 7 keys; put a 2; revoke 7; get a",
    ),
    (
        "negative lease ID",
        "put a 1 lease=-5; grant -5 100; put a 1 lease=-5; get a; ttl -5 keys; revoke -5; get a",
    ),
];

pub const TXN: &[(&str, &str)] = &[
    ("empty", "txn; txn then(); put a 1; txn; txn if(ver a = 1); txn if(ver a = 2)"),
    (
        "all operations share one revision",
        "txn then(put a 1; put b 2; put c 3); get *; txn then(put a 2; del b; get *); get *",
    ),
    (
        "then or else",
        "put a 1; txn if(val a = 1) then(put b yes) else(put b no); txn if(val a = 2) then(put c yes) else(put c no); get *",
    ),
    (
        "compare version",
        "put a 1; put a 2; txn if(ver a = 2); txn if(ver a > 1); txn if(ver a < 2); txn if(ver a != 2); txn if(ver z = 0); txn if(ver z != 0); txn if(ver z < 1); txn if(ver z > -1)",
    ),
    (
        "compare create",
        "put a 1; txn if(create a = @1); txn if(create a > @0); txn if(create z = 0); txn if(create z != 0)",
    ),
    (
        "compare mod",
        "put a 1; put a 2; txn if(mod a = @2); txn if(mod a < @2); txn if(mod a > @1); txn if(mod z = 0)",
    ),
    (
        "compare value",
        "put a m; txn if(val a = m); txn if(val a > l); txn if(val a < n); txn if(val a != m); txn if(val a != n); txn if(val a > ''); txn if(val a = '')",
    ),
    (
        "compare value of a missing key",
        "txn if(val z = ''); txn if(val z != ''); txn if(val z < x); txn if(val z > ''); txn if(val z != x)",
    ),
    (
        "compare lease",
        "grant 7 100; put a 1 lease=7; txn if(lease a = 7); txn if(lease a != 7); txn if(lease a > 6); txn if(lease z = 0); put a 1; txn if(lease a = 0)",
    ),
    (
        "compare of a range",
        "put a 1; put b 1; put c 2; txn if(val a..c = 1); txn if(val a.. = 1); txn if(val * != 3); txn if(ver * = 1); txn if(mod a..c > @1); txn if(create a* = @1)",
    ),
    (
        "compare of an empty range",
        "txn if(ver x..z = 0); txn if(val x..z = ''); txn if(create x* = 0); txn if(mod x* > 0); txn if(lease x.. = 0); put a 1; txn if(ver b..a = 0); txn if(val b..a != q)",
    ),
    (
        "compare with an empty key",
        "txn if(ver '' = 0); txn if(ver ''..a = 0); txn if(val '' = x) then(put a 1)",
    ),
    (
        "compare without operand",
        "put a 1; txn if(ver a = nothing); txn if(val a = nothing); txn if(mod a > nothing); txn if(create z = nothing); txn if(lease a = nothing); put e ''; txn if(val e = nothing)",
    ),
    (
        "unknown compare enum values",
        "put a 1; txn if(t9 a = 1) then(put b 1) else(put b 2); txn if(ver a r9 1) then(put c 1) else(put c 2); txn if(ver a r9 2); txn if(t9 z = 0); txn if(t9 a = 0); txn if(t9 a > 0); get *",
    ),
    (
        "all compares must succeed",
        "put a 1; txn if(ver a = 1, val a = 2) then(put b 1) else(put b 2); get b; txn if(ver a = 1, val a = 1, ver z = 0) then(put b 3); get b",
    ),
    ("same key compared twice", "put a 1; txn if(ver a > 0, ver a < 2) then(get a)"),
    (
        "a range sees earlier puts",
        "put a 1; txn then(get a; put a 2; get a; put b 1; get *; del a; get *); get *",
    ),
    (
        "a historical range in a transaction",
        "put a 1; put a 2; txn then(put b 1; get a rev=@1; get a rev=@2; get a rev=@3); txn then(get a rev=1000000); txn then(put c 1; get a rev=1000000); get c",
    ),
    (
        "a range at the pending revision",
        "put a 1; txn then(put a 2; get a rev=@2); get a; txn then(get a rev=@2); txn then(put b 1; get b rev=@2; get b rev=@3)",
    ),
    (
        "a range below the compact revision in a transaction",
        "put a 1; put a 2; put a 3; compact @2; txn then(put b 1; get a rev=@1); get b; txn then(get a rev=@1); txn then(txn then(get a rev=@1); put c 1); get c; txn if(ver a = 0) then(get a rev=@1; put d 1); get d",
    ),
    (
        "prev_kv in a transaction",
        "put a 1; txn then(put a 2 prev; del b prev; put c 1 prev); txn then(del a* prev; put b 3); txn then(del * prev)",
    ),
    (
        "delete then delete",
        "put a 1; put b 1; txn then(del a; del a; del *); get *; txn then(del a; del b); get *",
    ),
    (
        "delete without match creates no revision",
        "put a 1; txn then(del z); txn then(del z; get a); get a; txn if(ver a = 0) then(put b 1) else(del z); get a",
    ),
    ("put of an unchanged value creates a revision", "put a 1; txn then(put a 1); get a"),
    (
        "put twice",
        "txn then(put a 1; put a 2); get a; txn else(put a 1; put a 2); txn then(put a 1) else(put a 2); get a",
    ),
    (
        "put inside a deleted range",
        "txn then(put a 1; del a); txn then(del a..c; put b 1); txn then(put b 1; del b*); txn then(put c 1; del a..c); get *; txn then(del *; put a 1); txn then(del b..a; put a 1); get *",
    ),
    (
        "put twice in a nested transaction",
        "txn then(put a 1; txn then(put a 2)); txn then(txn then(put a 1); txn then(put a 2)); txn then(txn then(put a 1) else(put a 2)); get a; txn then(put b 1; txn else(put b 2)); txn if(ver z = 1) then(put a 3) else(txn then(put a 4)); get *",
    ),
    (
        "put in one branch and delete in a nested transaction",
        "txn then(put a 1; txn then(del a)); txn then(del a..c; txn then(put b 1)); txn then(txn then(del a); txn then(put a 1)); txn then(txn then(put a 1) else(del a)); get *; txn then(txn then(del a); del a; txn then(del a..b)); get *",
    ),
    (
        "nested compares see the state before the transaction",
        "put a 1; txn then(put a 2; txn if(val a = 1) then(put b old) else(put b new)); get *; txn then(del a; txn if(ver a = 0) then(put c gone) else(put c there)); get *",
    ),
    (
        "nested responses",
        "put a 1; txn then(txn if(ver a = 1) then(get a; put b 1 prev; del a prev) else(get b)); txn then(txn then(txn then(put c 1; txn if(ver zz = 1)))); get *",
    ),
    (
        "nested read only",
        "put a 1; txn then(txn then(get a)); get a; txn then(get a; txn if(ver a = 1) then(get a) else(put b 1)); get b",
    ),
    (
        "nested empty",
        "txn then(txn); txn then(txn then(txn then(txn))); get a; txn then(txn if(ver '' = 0))",
    ),
    (
        "a nested failure has no effect",
        "put a 1; txn then(put b 1; txn then(put c 1 lease=99)); get *; txn then(put b 1; txn then(put z '' ignore_value)); get *; txn then(txn then(get a rev=1000000); put d 1); get *",
    ),
    (
        "the branch not taken is not checked",
        "put a 1; txn if(ver a = 1) then(put b 1) else(put c 1 lease=99); get *; txn if(ver a = 1) then(put b 2) else(put z '' ignore_value); txn if(ver a = 1) then(put b 3) else(get a rev=1000000); get *",
    ),
    (
        "a failure has no effect",
        "put a 1; txn then(put b 1; put c 1 lease=99); get *; txn then(del a; put z '' ignore_value); get *; txn then(put a 2; get a rev=1000000); get *",
    ),
    (
        "ignore_value in a transaction",
        "put a 1; txn then(put a '' ignore_value); get a; txn then(put z '' ignore_value); txn then(put a x ignore_value); txn then(del a; put b '' ignore_value); get *",
    ),
    (
        "ignore_lease in a transaction",
        "grant 7 100; put a 1 lease=7; txn then(put a 2 ignore_lease); get a; txn then(put z 1 ignore_lease); txn then(put a 3 ignore_lease lease=7); get a",
    ),
    (
        "ignore_value of a key next to one that this transaction deletes",
        "put a 1; put b 1; txn then(del a..b; put b '' ignore_value); get *; txn then(del b; txn then(put c 1)); get *",
    ),
    (
        "nested ignore_value of a missing key",
        "txn then(put a 1; txn then(put b '' ignore_value)); get *",
    ),
    (
        "lease in a transaction",
        "grant 7 100; txn then(put a 1 lease=7; put b 2 lease=7); ttl 7 keys; get *; txn then(del a); ttl 7 keys; txn then(put b 3); ttl 7 keys",
    ),
    (
        "empty keys in a transaction",
        "txn then(put '' 1); txn then(get ''); txn then(del ''); txn else(put '' 1); txn if(ver '' = 1) then(put '' 1); txn then(txn then(put '' 1)); get *",
    ),
    (
        "operation without a request",
        "txn then(nothing); txn else(nothing); txn then(put a 1; nothing); txn then(txn then(nothing)); get *",
    ),
    (
        "sort in a transaction",
        "put a 2; put b 1; txn then(get * sort=asc by=val; get * sort=desc; get * limit=1; get * count_only; get * keys_only; get * keys_only sort=asc by=val; get * minmod=@2); txn then(get * sort=9); txn then(get * by=9); txn then(put c 1; get * sort=9); get *",
    ),
    (
        "bad option inside a nested transaction",
        "txn then(txn then(get * sort=9)); txn else(txn else(put a x ignore_value)); txn then(put a 1 ignore_value; put a 2); txn then(put a 1; put a 2; get * sort=9)",
    ),
    (
        "read only serializable",
        "put a 1; txn then(get a serializable); txn then(get a serializable; get a); txn then(get a serializable rev=@1); txn then(get a rev=1000000 serializable)",
    ),
    (
        "read only with compares",
        "put a 1; txn if(val a = 1) then(get a) else(get b); txn if(val a = 2) then(get a) else(get b); txn if(val a = 1) then(get a) else(put b 1); get b",
    ),
    (
        "large transaction",
        "txn then(put a v~500000; put b w~500000); get * keys_only; txn then(put a v~800000; put b w~800000); get * keys_only",
    ),
    (
        "two writes of one key at one revision",
        "put a 1; txn then(del a; put b 1; del b*); txn then(del a; del a); get * ; get * rev=@1; txn then(put a 1; put b 2; get a..c); watch w * start=@1; settle",
    ),
];

/// Compact and HashKV.
pub const COMPACTION: &[(&str, &str)] = &[
    (
        "reads at, below and above the compact revision",
        "put a 1; put a 2; put a 3; compact @2; get a rev=@1; get a rev=@2; get a rev=@3; get a; compact @2; compact @1; compact @4; compact @3 physical; get a rev=@2; get a rev=@3",
    ),
    (
        "errors",
        "put a 1; compact @1; compact @1; compact 0; compact -1; compact 1000000; compact @1 physical; compact 1000000 physical",
    ),
    (
        "a deleted key is compacted away",
        "put a 1; del a; put b 1; compact @3; get a; get a rev=@3; put a 2; get a; hashkv 0",
    ),
    (
        "tombstone at the compact revision",
        "put a 1; put a 2; del a; put b 1; compact @3; hashkv 0; hashkv @3; hashkv @4; get a rev=@3; watch w a start=@3; settle; watch w2 a start=@4; settle",
    ),
    (
        "tombstone before the compact revision",
        "put a 1; del a; put b 1; put b 2; compact @3; hashkv 0; hashkv @3; hashkv @4; compact @4; hashkv @4; hashkv 0",
    ),
    (
        "historical hash",
        "put a 1; put a 2; del a; put a 3; hashkv @1; hashkv @2; hashkv @3; hashkv @4; hashkv 0; hashkv @5; hashkv 1000000; hashkv -1",
    ),
    (
        "hash after compaction",
        "put a 1; put a 2; put b 1; put a 3; compact @2; hashkv @1; hashkv @2; hashkv @3; hashkv @4; compact @4 physical; hashkv @4; hashkv @3",
    ),
    (
        "hash with leases",
        "grant 7 100; put a 1 lease=7; hashkv 0; revoke 7; hashkv 0; compact @2; hashkv 0",
    ),
    (
        "hash of a transaction",
        "txn then(put a 1; put b 2; del c); txn then(del a; put c 1; del b); hashkv 0; hashkv @1; compact @2; hashkv 0; put a 1; compact @3; hashkv 0",
    ),
    (
        "hash of a key re-created in the transaction that deleted everything",
        "put a 1; put b 1; compact @1; put c 1; txn then(del *; put c 2); hashkv 0; hashkv @4; put a 2; hashkv 0; hashkv @4; compact @5; hashkv 0",
    ),
    (
        "compaction after deleting all keys",
        "put a 1; put b 2; del *; compact @3; hashkv 0; put c 1; compact @4; hashkv 0; get *",
    ),
    (
        "re-created key across the compaction",
        "put a 1; put a 2; del a; put a 3; put a 4; compact @3; get a rev=@3; get a rev=@4; hashkv 0; compact @4; get a rev=@4; hashkv 0; put a 5 prev; get a",
    ),
    (
        "many compactions",
        "put a 1; compact @1; put a 2; compact @2; put a 3; compact @3; del a; compact @4; put a 4; compact @5; hashkv 0; get a",
    ),
    (
        "compaction between live and dead revisions",
        "put a 1; put b 1; put a 2; put c 1; put b 2; compact @4; get * rev=@4; get * rev=@5; hashkv @4; hashkv @5; put a 3 prev; hashkv 0",
    ),
    (
        "prev_kv after compaction",
        "put a 1; put a 2; compact @2; put a 3 prev; del a prev; watch w a start=@2 prev; settle",
    ),
];

pub const WATCH: &[(&str, &str)] = &[
    (
        "watch created before the writes",
        "watch w a; put a 1; put b 1; put a 2; del a; settle; del a; put a 3",
    ),
    (
        "history",
        "put a 1; put a 2; del a; put a 3; watch w a start=@1; watch w a start=@2; watch w a start=@4; watch w a start=@5; settle; put a 4",
    ),
    (
        "history of a range",
        "put a 1; put b 1; put ab 1; del a*; watch w a* start=@1; watch w b.. start=@1; watch w * start=@2; watch w a..b start=@1; settle",
    ),
    ("future start", "watch w a start=@3; put a 1; put a 2; settle; put a 3; put a 4"),
    ("far future start", "watch w a start=1000000; put a 1; settle"),
    ("negative start", "watch w a start=-1; put a 1; settle"),
    ("start at the current revision", "put a 1; watch w a start=@1; settle; put a 2"),
    ("start at the next revision", "put a 1; watch w a start=@2; put a 2; settle"),
    (
        "prev_kv",
        "put a 1; watch w a prev; put a 2; del a; put a 3; settle; watch w a prev start=@1; settle",
    ),
    (
        "prev_kv of a range delete",
        "put a 1; put b 2; watch w * prev; del *; settle; watch w2 * prev start=@1",
    ),
    (
        "filters",
        "watch w a noput; watch w a nodelete; watch w a noput nodelete; watch w a noput noput; put a 1; del a; put a 2; settle; watch w a start=@1 nodelete; watch w a start=@1 noput prev; settle",
    ),
    ("unknown filter", "watch w a filter=7; put a 1; del a; settle"),
    (
        "an empty key is treated as the zero byte",
        "watch w ''; put a 1; put \\x00 2; settle; watch w2 ''..b; watch w3 ''..; put a 2; put b 1",
    ),
    ("empty ranges", "watch w b..a; watch w a..a; watch w a..b; put a 1; settle"),
    (
        "explicit ids",
        "watch w a id=5; watch w a; watch w a id=5; watch w a id=1; watch w a; watch w a; put a 1; settle",
    ),
    (
        "ids after cancel",
        "watch w a; cancel w 0; watch w a; watch w a id=9; cancel w 9; watch w a id=9; put a 1; settle",
    ),
    (
        "explicit ids mixed with server-assigned ids",
        "watch w a id=0; watch w a id=1; watch w a; watch w a id=2; watch w a; settle",
    ),
    ("negative id", "watch w a id=-1; watch w b id=-7; put a 1; put b 1; settle"),
    ("cancel", "watch w a; put a 1; cancel w 0; put a 2; settle; cancel w 0; cancel w 55; settle"),
    (
        "an id is reused after cancel",
        "watch w a id=3; put a 1; settle; cancel w 3; watch w a id=3 start=@1; settle; put a 2",
    ),
    ("cancel an unknown id first", "watch w a; cancel w 7; put a 1; settle"),
    (
        "compacted start",
        "put a 1; put a 2; put a 3; compact @3; watch w a start=@1; watch w a start=@2; watch w a start=@3; settle; put a 4",
    ),
    (
        "compacted start revision for a missing key",
        "put a 1; put a 2; compact @2; watch w z start=@1; settle; watch w z start=@1 id=44; settle; watch w z id=44 start=@2; settle",
    ),
    ("start 1 after compaction", "put a 1; compact @1; watch w a start=1; settle"),
    (
        "compaction does not cancel a synced watcher",
        "put a 1; watch w a; watch w a start=@1; settle; put a 2; put a 3; settle; compact @3; put a 4; settle",
    ),
    (
        "transactions are atomic",
        "watch w *; watch w a*; watch w c; txn then(put a 1; put b 2; put ab 3; put c 1); txn then(del a; put d 1; del b*); settle; watch w2 a* start=@1 prev; settle",
    ),
    ("delete of several keys", "put a 1; put b 1; put c 1; watch w *; del *; settle"),
    (
        "a lease is revoked",
        "grant 7 100; put b 1 lease=7; put a 1 lease=7; put c 1 lease=7; watch w * prev; revoke 7; settle",
    ),
    (
        "progress",
        "watch w a; settle; progress w; settle; put a 1; settle; progress w; settle; put b 1; progress w; settle",
    ),
    (
        "progress without watchers",
        "watch w a; cancel w 0; progress w; settle; put a 1; progress w; settle",
    ),
    (
        "progress with a future watcher",
        "watch w a start=1000000; watch w a; settle; progress w; settle",
    ),
    (
        "progress with several watchers",
        "watch w a; watch w b; watch w c; settle; progress w; settle; cancel w 1; progress w; settle",
    ),
    ("progress after a rejected watch", "watch w b..a; progress w; settle"),
    (
        "many watchers of one key",
        "watch w a; watch w a; watch w a* ; watch w *; watch w2 a; watch w2 b; put a 1; put b 1; settle",
    ),
    (
        "watch IDs are per stream",
        "watch w a; watch v a; watch v a; watch w a id=1; put a 1; settle",
    ),
    (
        "fragment of a large revision",
        "watch w * fragment; txn then(put a x~700000; put b y~700000); settle; put a x~1400000; put b y~1400000; settle; del *; settle; watch v * prev fragment; put a z~1400000; put b z~1400000; settle",
    ),
    (
        "fragment of history",
        "put a x~1200000; put b y~1200000; put c z~1200000; put d y~1200000; watch w * start=@1 fragment; settle",
    ),
    (
        "a large revision without fragment",
        "watch w * prev; put a x~1400000; put a y~1400000; put b x~1400000; settle; del *; settle",
    ),
    ("watch an ignore_value put", "put a 1; watch w a prev; put a '' ignore_value; settle"),
    ("a created key has version one", "watch w a; put a 1; put a 1; del a; put a 1; settle"),
    (
        "keys with zero bytes",
        "watch w a; watch w a\\x00; watch w a..a\\x00; put a 1; put a\\x00 1; settle",
    ),
    ("open-ended range", "watch w b..; put a 1; put b 1; put \\xff\\xff 1; settle"),
    (
        "close and open again",
        "watch w a; put a 1; settle; close w; watch w a start=@1; put a 2; settle",
    ),
    (
        "prev_kv across a compaction",
        "put a 1; put a 2; put b 1; compact @2; put a 3; watch w a start=@2 prev; watch w a start=@4 prev; settle",
    ),
    (
        "a delete at the compact revision",
        "put a 1; del a; put b 1; compact @2; watch w a start=@2; watch w a start=@2 prev; settle",
    ),
    (
        "nothing matches",
        "watch w zz; put a 1; del a; txn then(put a 1; put b 1); settle; progress w; settle",
    ),
    ("progress_notify alone sends nothing", "watch w a notify; put a 1; settle"),
    (
        "old start revision on a hot key",
        "put a 1; put a 2; put a 3; put a 4; put a 5; put a 6; del a; put a 7; watch w a start=@1; watch w a start=@3 noput; watch w a start=@6 nodelete prev; settle",
    ),
];

pub const LEASE: &[(&str, &str)] = &[
    ("server-assigned ID", "grant 0 100; grant 0 100"),
    ("grant", "grant 7 100; grant 7 100; ttl 7; ttl 7 keys; leases"),
    ("short TTLs are raised", "grant 7 0; grant 8 -5; grant 9 1; grant 10 2; grant 11 3"),
    ("long TTLs", "grant 7 9000000000; grant 8 9000000001; grant 9 9223372036854775807; ttl 7"),
    ("negative ids", "grant -7 100; ttl -7; leases; revoke -7; revoke -7"),
    (
        "unknown leases",
        "revoke 99; ttl 99; ttl 99 keys; keepalive 99; revoke 0; ttl 0; keepalive 0",
    ),
    ("keep-alive", "grant 7 100; keepalive 7; keepalive 7; revoke 7; keepalive 7"),
    (
        "revoke deletes all keys in one revision, in key order",
        "grant 7 100; put c 1 lease=7; put a 1 lease=7; put b 1 lease=7; revoke 7; get *; get * rev=@3; leases; watch w * start=@1; settle",
    ),
    ("revoke without keys creates no revision", "grant 7 100; revoke 7; put a 1; get a"),
    ("grant creates no revision", "grant 7 100; put a 1; ttl 7; keepalive 7; leases; get a"),
    (
        "keys are sorted",
        "grant 7 100; put c 1 lease=7; put a 1 lease=7; put b 1 lease=7; ttl 7 keys; ttl 7",
    ),
    (
        "puts with and without a lease in one transaction",
        "grant 7 100; txn then(put a 1 lease=7; put b 1); revoke 7; get *",
    ),
    ("lease list order", "grant 9 1000; grant 7 3000; grant 8 2000; leases; keepalive 7; leases"),
    (
        "granted again after revoke",
        "grant 7 100; put a 1 lease=7; revoke 7; grant 7 200; ttl 7 keys; put b 1 lease=7; revoke 7; get *",
    ),
    (
        "key re-created after its lease is revoked",
        "grant 7 100; put a 1 lease=7; put a 2 lease=7; revoke 7; put a 3; get a; watch w a start=@1 prev; settle",
    ),
    (
        "move a key between leases in a transaction",
        "grant 7 100; grant 8 100; put a 1 lease=7; txn then(put a 2 lease=8; get a); ttl 7 keys; ttl 8 keys; revoke 7; get a; txn then(put a 3 ignore_lease); ttl 8 keys",
    ),
];

/// Cluster and Status.
pub const MEMBERS: &[(&str, &str)] = &[
    ("status", "put a 1; status"),
    ("list", "members; members serializable"),
    ("remove", "remove 12345; remove 0; remove self; members"),
    ("promote", "promote 12345; promote self; promote 0"),
    (
        "update an unknown member",
        "update 12345 http://127.0.0.1:1; update self ''; update self nonsense; update 12345 nonsense",
    ),
    (
        "bad URLs",
        "add ''; add; add nonsense; add 127.0.0.1:1; add http://127.0.0.1; add http://127.0.0.1:1/path; add ftp://127.0.0.1:1; add http://:1:2; add http://127.0.0.1:1,nonsense; add http://127.0.0.1:x",
    ),
    ("move the leader", "move_leader 12345; move_leader self; move_leader 0"),
    (
        "a learner",
        "add http://127.0.0.1:1 learner; members; add http://127.0.0.1:1 learner; add http://127.0.0.1:2 learner; add http://127.0.0.1:1; status",
    ),
];

/// Alarms, defragmentation, Downgrade.
pub const MAINTENANCE: &[(&str, &str)] = &[
    (
        "raising and disarming alarms",
        "alarm get; alarm raise nospace self; alarm get; alarm get nospace; alarm get corrupt; alarm raise nospace self; alarm raise corrupt 7; alarm get; status; alarm disarm corrupt; alarm disarm corrupt 7; alarm disarm nospace self; alarm disarm nospace self; alarm get; status",
    ),
    (
        "alarms of type NONE",
        "alarm raise none self; alarm get; alarm disarm none self; alarm raise; alarm disarm; alarm get none self",
    ),
    (
        "an alarm of an unknown type",
        "alarm raise 7 self; alarm get 7; put a 1; alarm disarm 7 self; alarm get",
    ),
    (
        "NOSPACE rejects requests that grow the store",
        "put a 1; grant 7 100; put l 1 lease=7; alarm raise nospace self; put b 1; put a '' ignore_value; put '' 1; grant 8 100; txn then(put b 1); txn else(put b 1); txn if(ver a = 1) then(get a) else(put b 1); txn then(txn then(put b 1)); get *; txn then(get a); txn then(del a); txn then(txn then(del a; get *)); del a prev; ttl 7 keys; keepalive 7; revoke 7; compact @; hashkv 0; defragment; status; alarm disarm nospace self; put b 1; get *",
    ),
    (
        "another member's NOSPACE alarm also blocks writes",
        "alarm raise nospace 7; put a 1; alarm disarm nospace 7; put a 1",
    ),
    (
        "CORRUPT rejects all writes",
        "put a 1; grant 7 100; alarm raise corrupt self; put b 1; del a; txn then(put b 1); txn then(del a); txn then(get a); txn then(txn then(get a)); get *; get * serializable; compact @; grant 8 100; revoke 7; ttl 7; hashkv 0; status; alarm disarm corrupt self; put b 1; del a; revoke 7",
    ),
    (
        "CORRUPT takes precedence over NOSPACE",
        "alarm raise corrupt self; alarm raise nospace self; put a 1; del a; status; alarm disarm corrupt self; put a 1; del a; alarm disarm nospace self",
    ),
    (
        "defragment",
        "put a v~1000; put a 2; defragment; get a; defragment; get a rev=@1; compact @2; defragment; get a",
    ),
    (
        "downgrade targets",
        "downgrade validate 3.6; downgrade validate 3.6.0; downgrade validate 3.6.9; downgrade validate 3.5.0; downgrade validate 3.7.0; downgrade validate 3.8.0; downgrade validate 4.0.0; downgrade validate; downgrade validate nonsense; downgrade validate 3; downgrade validate v3.6.0; downgrade validate 3.6.0.0; downgrade validate 3.6.0-alpha; downgrade enable 3.5.0; downgrade enable nonsense; downgrade cancel; status",
    ),
];

/// For `--quota-backend-bytes=200000`. Sizes are far below or above the quota, because the stores
/// measure their size differently.
pub const QUOTA: &[(&str, &str)] = &[
    (
        "a put larger than the quota",
        "put a v~20000; put a v~200000; alarm get; put b 1; get *; status; alarm disarm nospace self; put b 1; status",
    ),
    (
        "a transaction larger than the quota",
        "txn then(put a v~100000; put b v~100000); alarm get; alarm disarm nospace self; txn then(get a) else(put a v~100000; put b v~100000); alarm disarm nospace self; txn then(txn then(put a v~200000)); alarm disarm nospace self; txn then(put a 1) else(put b 1); get *",
    ),
    (
        "the quota is checked before validation",
        "put '' v~200000; alarm disarm nospace self; put a v~200000 lease=99; alarm disarm nospace self; put a v~200000 ignore_value; alarm get; alarm disarm nospace self",
    ),
];

/// Requests that no well-behaved client sends.
pub const BAD_INPUT: &[(&str, &str)] = &[
    (
        "malformed messages",
        "raw /etcdserverpb.KV/Range ff; raw /etcdserverpb.KV/Put 0aff; raw /etcdserverpb.KV/Txn ffffffffffffffffffffff; raw /etcdserverpb.KV/DeleteRange 0a; raw /etcdserverpb.Lease/LeaseGrant 08; raw /etcdserverpb.KV/Compact 08ffffffffffffffffffffff",
    ),
    (
        "malformed messages inside a transaction",
        "raw /etcdserverpb.KV/Txn 1203ffffff; raw /etcdserverpb.KV/Txn 0a02ff01; raw /etcdserverpb.KV/Txn 12020aff",
    ),
    // Not covered: a known field with the wrong wire type. Go treats it as unknown, and prost
    // rejects it.
    (
        "unknown fields are ignored",
        "raw /etcdserverpb.KV/Put 0a016112013178fa01a2060161; get a; raw /etcdserverpb.KV/Range 0a0161c03e01; get a",
    ),
    (
        "unknown methods",
        "raw /etcdserverpb.KV/Nothing; raw /nothing.Nothing/Nothing; raw /etcdserverpb.KV; raw /; raw /etcdserverpb.kv/range",
    ),
    (
        "empty messages",
        "raw /etcdserverpb.KV/Range; raw /etcdserverpb.KV/Put; raw /etcdserverpb.KV/DeleteRange; raw /etcdserverpb.KV/Txn; raw /etcdserverpb.Lease/LeaseRevoke; raw /etcdserverpb.Lease/LeaseTimeToLive; raw /etcdserverpb.Lease/LeaseGrant; revoke 1",
    ),
    ("health", "raw /grpc.health.v1.Health/Check; raw /grpc.health.v1.Health/Check 0a0161"),
    (
        "deep nesting",
        "txn then(txn then(txn then(txn then(txn then(txn then(txn then(txn then(put a 1)))))))); get a",
    ),
    ("invalid UTF-8", "raw /etcdserverpb.Cluster/MemberAdd 0a02fffe; members"),
    (
        "extreme numbers",
        "get * limit=9223372036854775807; get * rev=9223372036854775807; get * limit=-9223372036854775808; get * rev=-9223372036854775808; compact 9223372036854775807; hashkv 9223372036854775807; hashkv -9223372036854775808; grant 9223372036854775807 60; put a 1 lease=9223372036854775807; get a; watch w a start=9223372036854775807; settle",
    ),
    ("a message above the gRPC size limit", "put a v~2200000; get a; txn then(put a v~2200000)"),
];

/// With `--max-txn-ops=3 --max-request-bytes=1000`.
pub const LIMITS: &[(&str, &str)] = &[
    (
        "too many operations",
        "txn then(put a 1; put b 1; put c 1); txn then(put a 1; put b 1; put c 1; put d 1); txn else(get a; get a; get a; get a); txn if(ver a = 1, ver a = 1, ver a = 1, ver a = 1); txn if(ver a = 1, ver a = 1, ver a = 1) then(get a; get a; get a) else(get a; get a; get a)",
    ),
    (
        "the operation limit is checked first",
        "txn then(put '' 1; put '' 1; put '' 1; put '' 1); txn then(put a 1; put a 1; put a 1; put a 1); txn if(ver '' = 1, ver '' = 1, ver '' = 1, ver '' = 1)",
    ),
    (
        "a nested transaction gets the remaining budget",
        "txn then(txn then(get a; get a)); txn then(txn then(get a; get a; get a)); txn then(get a; txn then(get a; get a)); txn then(get a; get a; txn then(get a)); txn then(txn then(txn then(get a))); txn then(txn then(txn then(txn))); txn then(get a; txn then(get a; txn then(get a)))",
    ),
    (
        "the error of the outer transaction comes first",
        "txn then(txn then(get a; get a; get a); put '' 1); txn then(put '' 1; txn then(get a; get a; get a)); txn if(ver '' = 1) then(txn then(get a; get a; get a))",
    ),
    (
        "request size",
        "put a v~900; put a v~950; put a v~1000; put a v~1010; put a v~1100; get a; txn then(put a v~400; put b v~400); txn then(put a v~500; put b v~500); txn then(get v~1200)",
    ),
    ("size of a key", "get v~5000; del v~900; del v~1000; put v~900 1; put v~1000 1"),
    ("a message above the gRPC size limit", "put a v~400000; put a v~530000; get a"),
    (
        "fragments",
        "watch w * fragment; put a v~900; txn then(put a v~300; put b v~300; put c v~300); settle",
    ),
];
