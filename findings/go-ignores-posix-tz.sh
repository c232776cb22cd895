#!/bin/sh
# Go 1.26.0, package time: if TZ holds a POSIX rule (tzset(3)) instead of a zone name, time.Local is
# UTC, without an error. The C library applies the rule, so a Go program and date(1) disagree about
# local time. Seen: "go: 12:00 UTC, date: 14:00 CEST". timefmt.Local works around it.
set -eu
dir=$(mktemp -d)
trap 'chmod -R u+w "$dir"; rm -rf "$dir"' EXIT
cd "$dir"
cat >main.go <<'GO'
package main

import (
	"fmt"
	"time"
)

func main() { fmt.Println(time.Unix(1719835200, 0).Format("15:04 MST")) }
GO
GOTOOLCHAIN=go1.26.0 GOMODCACHE=$dir/mod go build -o clock main.go
export TZ=CET-1CEST,M3.5.0,M10.5.0/3
seen="go: $(./clock), date: $(date -d @1719835200 '+%R %Z')"
echo "$seen"
[ "$seen" = "go: 12:00 UTC, date: 14:00 CEST" ]
