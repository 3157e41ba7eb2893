# shellcheck shell=bash
# Points the clouds' metadata services at a closed port on loopback, so that a test that forgets its
# credentials contacts no other host. .cargo/config.toml does the same for the tests under cargo.
export AWS_METADATA_ENDPOINT=http://127.0.0.1:1
export AZURE_MSI_ENDPOINT=http://127.0.0.1:1
export GCE_METADATA_HOST=127.0.0.1:1
export GCE_METADATA_IP=127.0.0.1:1
