# Times the steps of `ops/test` and prints the report at its end. Steps may run concurrently, so they share files in $report.
# shellcheck shell=bash disable=SC2154

# step NAME COMMAND…
step() {
    local started=$SECONDS result=ok
    printf '==> %s\n' "$1"
    "${@:2}" || result=FAILED
    printf '%6d s  %-6s  %s\n' "$((SECONDS - started))" "$result" "$1" >>"$report/steps"
    [[ $result == ok ]]
}

# skipped WHAT WHY
skipped() { printf '  %s: %s\n' "$1" "$2" >>"$report/skipped"; }

slowest_tests() {
    sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^":]*\).* time="\([0-9]*\).*/\3 \2 \1/p' "$junit" |
        sort -rn | awk 'NR <= 20 { printf "%6d s  %s %s\n", $1, $2, $3 }'
}

count_tests() {
    local run failed crashed
    read -r run failed crashed < <(sed -n 's/<testsuites .* tests="\([0-9]*\)".* failures="\([0-9]*\)".* errors="\([0-9]*\)".*/\1 \2 \3/p' "$junit") ||
        return 0
    printf '\n%d passed, %d failed, %d skipped\n' $((run - failed - crashed)) $((failed + crashed)) $(($(wc -l <"$report/tests") - run))
}

print_report() {
    if [[ -f $junit ]]; then printf '\nSlowest tests:\n%s\n' "$(slowest_tests)"; fi
    printf '\nSkipped:\n%s\n' "$(cat "$report/skipped" 2>/dev/null || echo '  nothing')"
    printf '\nSteps:\n%s\n%6d s  in total\n' "$(cat "$report/steps")" "$SECONDS"
    if [[ -f $junit && -f $report/tests ]]; then count_tests; fi
}
