# shellcheck shell=bash
# Sourced by scripts that leave out a part when its program is missing, so that their last lines say so.

skipped=()

skip() { # <the part, and what it lacks>
    echo "SKIPPED: $*"
    skipped+=("$*")
}

# Prints the closing count. Call it before each successful exit.
report_skipped() {
    echo "${#skipped[@]} skipped for a missing program"
    [ "${#skipped[@]}" = 0 ] || printf '    %s\n' "${skipped[@]}"
}

skip_rest() { # <what is lacking>
    skip "$@"
    report_skipped
    exit 0
}
