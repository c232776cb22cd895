package interpose

import (
	"cmp"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"dfs/internal/leaf/hint"
)

// shim holds the source of the library and, after `make build`, the compiled library.
//
//go:embed shim
var shim embed.FS

// sourceSum returns the checksum of the library's source, as shim/build computes it.
var sourceSum = sync.OnceValue(func() string {
	sources, _ := fs.Glob(shim, "shim/*.[ch]")
	sum := sha256.New()
	for _, name := range append([]string{"shim/build"}, sources...) {
		text, _ := shim.ReadFile(name)
		sum.Write(text)
	}
	return hex.EncodeToString(sum.Sum(nil)[:8])
})

// library returns the compiled library. If none is embedded, it compiles the source.
var library = sync.OnceValues(func() ([]byte, error) {
	name := runtime.GOARCH + "-" + sourceSum() + ".so"
	if lib, err := shim.ReadFile("shim/" + name); err == nil {
		return lib, nil
	}
	return compile(name)
})

func compile(name string) ([]byte, error) {
	const advice = "apt-get install gcc libc6-dev, or build dfs with `make build`"
	cc, _, _ := strings.Cut(cmp.Or(os.Getenv("CC"), "cc"), " ")
	if _, err := exec.LookPath(cc); err != nil {
		return nil, hint.Add(fmt.Errorf("this build of dfs needs a C compiler to run a server: %w", err), advice)
	}
	dir, err := os.MkdirTemp("", "dfs-shim-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := os.CopyFS(dir, shim); err != nil {
		return nil, err
	}
	build := exec.Command("/bin/sh", filepath.Join(dir, "shim", "build"), runtime.GOARCH)
	if out, err := build.CombinedOutput(); err != nil {
		return nil, hint.Add(fmt.Errorf("compile the preloaded library: %w: %.1000s", err, out), advice)
	}
	return os.ReadFile(filepath.Join(dir, "shim", name))
}
