"""Runs Patroni's etcd3 module for two members, without PostgreSQL. Covers leader election and renewal, configuration,
compare-and-swap of the synchronous state, manual failover and watches.

    run-python smoke_patroni.py host:port
"""
import os
import sys
import threading
import time

from patroni.dcs import get_dcs

TTL = 4
TIMEOUT = 20


def member(name):
    return get_dcs({
        'scope': f'demo-{os.getpid()}', 'namespace': '/patroni/', 'name': name,
        'ttl': TTL, 'retry_timeout': 3, 'loop_wait': 2, 'etcd3': {'hosts': [sys.argv[1]]},
    })


def expect(what, value, expected):
    assert value == expected, f'{what}: {value!r} instead of {expected!r}'


def eventually(what, poll, expected):
    """Polls for the expected value, because Patroni reads from a cache that a watch fills."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            value = poll()
        except AttributeError:
            value = 'nothing'
        if value == expected:
            return
        assert time.monotonic() < deadline, f'{what}: {value!r} instead of {expected!r}'
        time.sleep(0.05)


def leader(dcs):
    found = dcs.get_cluster().leader
    return found.name if found and found.name else None


def touch(dcs, name):
    return bool(dcs.touch_member({'conn_url': f'postgres://{name}/', 'api_url': f'http://{name}/',
                                  'role': 'replica', 'state': 'running'}))


def names(dcs):
    return sorted(found.name for found in dcs.get_cluster().members)


def main():
    a, b = member('a'), member('b')
    expect('a initializes', bool(a.initialize(create_new=True, sysid='7')), True)
    expect('b cannot initialize again', bool(b.initialize(create_new=True, sysid='8')), False)
    expect('a registers', touch(a, 'a'), True)
    expect('b registers', touch(b, 'b'), True)
    expect('a leads', bool(a.attempt_to_acquire_leader()), True)
    expect('b does not lead', bool(b.attempt_to_acquire_leader()), False)
    eventually('system identifier', lambda: b.get_cluster().initialize, '7')
    eventually('members', lambda: names(b), ['a', 'b'])
    eventually('leader', lambda: leader(b), 'a')
    expect('renewal', bool(a.update_leader(a.get_cluster(), 5, {}, {})), True)
    expect('configuration', bool(a.set_config_value('{"ttl": 4}')), True)
    eventually('configuration seen', lambda: b.get_cluster().config.data, {'ttl': 4})
    expect('history', bool(a.set_history_value('[]')), True)
    expect('synchronous state', bool(a.write_sync_state('a', ['b'], 0)), True)
    eventually('synchronous state seen', lambda: a.get_cluster().sync.leader, 'a')
    version = a.get_cluster().sync.version
    expect('swap', bool(a.write_sync_state('a', [], 0, version=version)), True)
    expect('swap of a stale version', bool(a.write_sync_state('a', ['b'], 0, version=version)), False)
    expect('failover', bool(b.manual_failover('a', 'b')), True)
    eventually('failover seen', lambda: a.get_cluster().failover.candidate, 'b')

    # b waits for a change, and a releases the leader key.
    eventually('leader', lambda: leader(b), 'a')
    timer = threading.Timer(0.5, lambda: a.delete_leader(a.get_cluster().leader, 6))
    timer.start()
    start = time.monotonic()
    b.watch(None, 3 * TIMEOUT)
    assert time.monotonic() - start < TIMEOUT, 'the watch did not wake up'
    timer.join()
    eventually('no leader', lambda: leader(b), None)
    expect('b leads', bool(b.attempt_to_acquire_leader()), True)
    eventually('new leader', lambda: leader(a), 'b')

    # b stops renewing, so its lease and its keys expire.
    def poll():
        touch(a, 'a')
        return leader(a), names(a)
    eventually('the keys of b expire', poll, (None, ['a']))
    expect('a leads again', bool(a.attempt_to_acquire_leader()), True)
    expect('delete the cluster', bool(a.delete_cluster()), True)
    eventually('the cluster is empty', lambda: a.get_cluster().is_empty(), True)
    print('ok', flush=True)
    # Patroni's watch threads never exit.
    os._exit(0)


if __name__ == '__main__':
    try:
        main()
    except BaseException as error:
        print(f'{type(error).__name__}: {error}', flush=True)
        os._exit(1)
