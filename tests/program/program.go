package program

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// Path returns $DFS_BINARY if it is set. Otherwise it builds dfs in dir and returns the binary's
// path. A build error includes the compiler's output.
func Path(dir string) (string, error) {
	if path := os.Getenv("DFS_BINARY"); path != "" {
		return path, nil
	}
	path := filepath.Join(dir, "dfs")
	if out, err := exec.Command("go", "build", "-o", path, "dfs/cmd/dfs").CombinedOutput(); err != nil {
		return "", fmt.Errorf("building dfs: %w\n%s", err, out)
	}
	return path, nil
}

// Run is a helper for TestMain. It calls run with the path of the dfs binary and returns run's exit
// status, or 1 if the build fails. If it built the binary, it removes it afterwards.
func Run(run func(path string) int) int {
	dir, err := os.MkdirTemp("", "dfs")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	path, err := Path(dir)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return run(path)
}
