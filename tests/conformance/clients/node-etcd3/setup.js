// The tests are from etcd3 1.0.2, and use the API of cockatiel 1. The library now uses cockatiel 3.
const { Policy, handleAll, noop, retry } = require('cockatiel');

Policy.noop = noop;
Policy.handleAll = () => ({
  retry: () => ({ attempts: maxAttempts => retry(handleAll, { maxAttempts }) }),
});
