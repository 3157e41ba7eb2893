// Our own tests. etcd3 gained elections after the last release that included its tests.
const assert = require('assert');
const { once } = require('events');
const { createTestClient, tearDownTestClient } = require('etcd3/lib/test/util');

describe('election', () => {
  let client;
  beforeEach(() => (client = createTestClient()));
  afterEach(() => tearDownTestClient(client));

  it('elects the next candidate when the leader resigns', async () => {
    const election = client.election('resign');
    const first = await election.campaign('first').wait();
    const second = election.campaign('second');
    const elected = second.wait();
    await second.getCampaignKey();

    await first.resign();
    await elected;
    assert.strictEqual(await election.leader(), 'second');
    await second.resign();
  });

  // An election's observer watches the candidates in this way.
  it('delivers events after the leader was read under a watch', async () => {
    const election = client.election('read');
    const watcher = await client.namespace('election/read/').watch().prefix('').create();
    await client.put('unrelated').value('');
    assert.strictEqual(await election.leader(), undefined);

    const put = once(watcher, 'put');
    const campaign = await election.campaign('candidate').wait();
    assert.strictEqual((await put)[0].value.toString(), 'candidate');
    await watcher.cancel();
    await campaign.resign();
  });
});
