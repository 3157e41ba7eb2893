// For each number that it reads, grows to that many leases that are kept alive, and prints "ok".
const readline = require('node:readline');
const { Etcd3 } = require(require.resolve('etcd3', { paths: [process.cwd()] }));

function fail(error) {
  console.log(String(error));
  process.exit(1);
}

async function main() {
  const client = new Etcd3({ hosts: process.argv[2] });
  let count = 0;

  for await (const wanted of readline.createInterface({ input: process.stdin })) {
    while (count < Number(wanted)) {
      const batch = Math.min(50, Number(wanted) - count);
      const kept = Array.from({ length: batch }, () => {
        const lease = client.lease(60).on('lost', fail).on('keepaliveFailed', fail);
        return new Promise((resolve) => lease.once('keepaliveSucceeded', resolve));
      });
      await Promise.all(kept);
      count += batch;
    }
    console.log('ok');
  }
  process.exit(0);
}

main().catch(fail);
