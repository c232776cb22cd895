package main

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"dfs/internal/leaf/dataformat"

	"github.com/spf13/cobra"
)

// revision is set by the build (see Makefile).
var revision string

// binaryVersion returns the source revision of this binary.
func binaryVersion() string {
	if revision != "" {
		return revision
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				return s.Value[:min(12, len(s.Value))]
			}
		}
	}
	return "unknown"
}

// versionLine is what dfs version and dfs --version print.
func versionLine() string {
	return fmt.Sprintf("dfs %s, data format %d, %s %s/%s\n",
		binaryVersion(), dataformat.Current, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

func newVersion(e *env) *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Print the version",
		Long:    "Print the source revision and the data format.",
		Example: "  dfs version",
		Args:    needArgs(),
		RunE: func(*cobra.Command, []string) error {
			e.print("%s", versionLine())
			return nil
		},
	}
}
