#!/bin/bash
# github.com/aymanbagabas/go-udiff v0.4.1: if a hunk has several changes, the unchanged lines between them are not
# counted on the new side. So each later hunk has too low a number there. git apply begins its search at that number,
# and can put the hunk at another place with the same context. v0.4.2 is right.
#
# Seen, for a change of the lines 1, 4 and 20 of 30:
#   v0.4.1 @@ -17,7 +15,7 @@
#   v0.4.2 @@ -17,7 +17,7 @@
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat > main.go <<'END'
package main

import (
	"fmt"

	"github.com/aymanbagabas/go-udiff"
)

func main() {
	var before, after string
	for i := 1; i <= 30; i++ {
		before += fmt.Sprintln(i)
		if i == 1 || i == 4 || i == 20 {
			after += "changed "
		}
		after += fmt.Sprintln(i)
	}
	fmt.Print(udiff.Unified("a", "b", before, after))
}
END
go mod init finding 2>/dev/null
for version in v0.4.1 v0.4.2; do
	go get github.com/aymanbagabas/go-udiff@$version 2>/dev/null
	echo "$version $(go run . | grep '^@@' | tail -n 1)"
done | tee output
diff - output <<'END'
v0.4.1 @@ -17,7 +15,7 @@
v0.4.2 @@ -17,7 +17,7 @@
END
