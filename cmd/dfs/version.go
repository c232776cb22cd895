package main

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"dfs/internal/leaf/dataformat"
)

// versionLine is what dfs version and dfs --version print.
func versionLine() string {
	b := dataformat.Self()
	return fmt.Sprintf("dfs %s, data %v, %s %s/%s\n", b.Version(), b.Formats, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// versionJSON is what dfs version --json prints.
type versionJSON struct {
	dataformat.Build
	Go   string `json:"go"`
	Arch string `json:"arch"`
}

func newVersion(e *env) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Long: `Print the release and the source revision of this binary, and the data formats that it supports.
dfs upgrade status shows what the nodes and clients of a cluster run.`,
		Example: "  dfs version",
		Args:    needArgs(),
		RunE: func(*cobra.Command, []string) error {
			if asJSON {
				return e.printJSON(versionJSON{dataformat.Self(), runtime.Version(), runtime.GOARCH})
			}
			e.print("%s", versionLine())
			return nil
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
