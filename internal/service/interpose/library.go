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
	"slices"
	"strings"
	"sync"

	"dfs/internal/leaf/hint"
)

// shim holds the source of the library and the loader and, after `make build`, their compiled code.
//
//go:embed shim
var shim embed.FS

// sourceSum returns the checksum of the source, as shim/build computes it.
var sourceSum = sync.OnceValue(func() string {
	sources, _ := fs.Glob(shim, "shim/*.[ch]")
	sum := sha256.New()
	for _, name := range slices.Concat([]string{"shim/build"}, sources, []string{"shim/loader/load.c"}) {
		text, _ := shim.ReadFile(name)
		sum.Write(text)
	}
	return hex.EncodeToString(sum.Sum(nil)[:8])
})

// binaries is what shim/build produces. The loader is nil except on amd64.
type binaries struct{ library, loader []byte }

// compiled returns the embedded binaries. If there are none, it compiles the source.
var compiled = sync.OnceValues(func() (binaries, error) {
	if b, err := readBinaries(shim); err == nil {
		return b, nil
	}
	return compile()
})

func readBinaries(dir fs.FS) (b binaries, err error) {
	name := "shim/" + runtime.GOARCH + "-" + sourceSum()
	b.loader, _ = fs.ReadFile(dir, name+".loader")
	b.library, err = fs.ReadFile(dir, name+".so")
	return b, err
}

func compile() (binaries, error) {
	const advice = "apt-get install gcc libc6-dev, or build dfs with `make build`"
	cc, _, _ := strings.Cut(cmp.Or(os.Getenv("CC"), "cc"), " ")
	if _, err := exec.LookPath(cc); err != nil {
		return binaries{}, hint.Add(fmt.Errorf("this build of dfs needs a C compiler to run a server: %w", err), advice)
	}
	dir, err := os.MkdirTemp("", "dfs-shim-")
	if err != nil {
		return binaries{}, err
	}
	defer os.RemoveAll(dir)
	if err := os.CopyFS(dir, shim); err != nil {
		return binaries{}, err
	}
	build := exec.Command("/bin/sh", filepath.Join(dir, "shim", "build"), runtime.GOARCH)
	if out, err := build.CombinedOutput(); err != nil {
		return binaries{}, hint.Add(fmt.Errorf("compile the preloaded library: %w: %.1000s", err, out), advice)
	}
	return readBinaries(os.DirFS(dir))
}
