// The tests are from etcd3 1.0.2, and use the API of cockatiel 1. The library now uses cockatiel 3.
const { Policy, handleAll, noop, retry } = require('cockatiel');

Policy.noop = noop;
Policy.handleAll = () => ({
  retry: () => ({ attempts: maxAttempts => retry(handleAll, { maxAttempts }) }),
});

// The tests connect to 127.0.0.1, and grpc-js passes that address as the TLS server name, which
// Node.js 26 rejects. As `host`, the address is still checked against the certificate.
const net = require('node:net');
const tls = require('node:tls');

const connect = tls.connect;
tls.connect = (options, ...rest) =>
  net.isIP(options.servername ?? '')
    ? connect({ ...options, host: options.servername, servername: undefined }, ...rest)
    : connect(options, ...rest);
