#!/usr/bin/env bash
# Runs a command, and appends its result to runs.tsv. Exits with the command's code.
# Usage: record.sh SUITE SETTINGS COMMAND...
set -uo pipefail
ledger=$(dirname "$0") suite=$1 settings=$2
shift 2

# The totals of each suite, and the commands that repeat its failures.
closing_lines='^[0-9]+ (runs|rounds)[ ,.]|^[0-9]+ of [0-9]+ are detected|^replay: |^  again: '
commit=$(git describe --always --exclude='*')
git diff --quiet HEAD -- ':/' ':/!jepsen-style-tests/ledger' || commit+=-dirty
output=$(mktemp)
trap 'rm -f "$output"' EXIT

"$@" 2>&1 | tee "$output"
status=${PIPESTATUS[0]}

result=passed
[ "$status" = 0 ] || result=failed
details=$(grep -aE "$closing_lines" "$output" | tr '\t' ' ' | paste -sd '|')
printf '%s\t%s\t%s\t%s\t%s\t%s\n' "$(date -u +%F)" "$commit" "$suite" "$settings" "$result" "${details:--}" \
    >>"$ledger/runs.tsv"
exit "$status"
