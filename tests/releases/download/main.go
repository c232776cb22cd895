// Download fetches the modules of the latest release. Run it in the root of the repository.
//
// TestUpgrade builds that release, and make faults runs the test in a network namespace that reaches nothing.
package main

import (
	"context"
	"fmt"
	"os"

	"dfs/tests/releases"
)

func main() {
	if err := releases.Download(context.Background(), "."); err != nil {
		fmt.Fprintln(os.Stderr, "dfs: error: download the modules of the latest release:", err)
		os.Exit(1)
	}
}
