package policy

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"dfs/internal/linux/kernel"
)

// The table in docs/kernels.md has the features of package kernel. Those that a mount reports are in bold.
func TestKernelTable(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root(t), "docs", "kernels.md"))
	if err != nil {
		t.Fatal(err)
	}
	var want []string
	for _, feature := range kernel.Features {
		name := "`" + feature.Name + "`"
		if feature.Limit != "" {
			name = "**" + name + "**"
		}
		want = append(want, fmt.Sprintf("| %s | %s |", feature.Since, name))
	}
	got := regexp.MustCompile(`(?m)^\| [0-9.]+ \|[^|]*\|`).FindAllString(string(page), -1)
	if !slices.Equal(got, want) {
		t.Errorf("the rows begin with\n%q\nwant\n%q", got, want)
	}
}
