#!/usr/bin/env bash
# Finds zsh and fish, which check the syntax of the completion scripts, or installs their Debian
# packages. Prints the directory of zsh on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

{ command -v zsh && command -v fish; } >/dev/null || apt_install zsh fish
dirname "$(command -v zsh)"
