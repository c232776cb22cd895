package releases

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// These paths are relative to the root of the repository.
const (
	releaseFile = "internal/leaf/dataformat/dataformat.go" // has the constant dataformat.Release
	finalFile   = "tests/fixtures/testdata/final.txt"      // has a line for each release, which begins with its number
)

var releaseLine = regexp.MustCompile(`(?m)^const Release = "(.*)"$`)

// A Pair is the two binaries of an upgrade.
type Pair struct {
	Old, New string
	StandIn  bool // New is the stand-in, and has its rules
}

// Build returns a Pair for the repository at root. own is the binary of the source tree. Build puts the
// binaries that it makes into the directory dir.
func Build(ctx context.Context, root, own, dir string) (Pair, error) {
	source, err := os.ReadFile(filepath.Join(root, releaseFile))
	if err != nil {
		return Pair{}, err
	}
	commit, release, err := latest(ctx, root)
	if err != nil {
		return Pair{}, err
	}
	pair := Pair{Old: own, New: own, StandIn: commit == "" || release == releaseOf(source)}
	if commit != "" {
		pair.Old = filepath.Join(dir, "old")
		err = buildCommit(ctx, root, commit, pair.Old)
	}
	if err == nil && pair.StandIn {
		pair.New = filepath.Join(dir, "new")
		err = buildStandIn(ctx, root, pair.New)
	}
	return pair, err
}

// Download fills the module cache for the latest release of the repository at root, so that Build needs no network.
// The release may use versions of modules that the source tree no longer has.
func Download(ctx context.Context, root string) error {
	commit, _, err := latest(ctx, root)
	if err != nil || commit == "" {
		return err
	}
	dir, err := os.MkdirTemp("", "release")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	source := filepath.Join(dir, "source")
	if err := extract(ctx, root, commit, source); err != nil {
		return err
	}
	_, err = run(ctx, source, "go", "list", "-buildvcs=false", "-deps", "./cmd/dfs")
	return err
}

// latest returns the latest release and its commit, or empty strings before the first release. The commit
// is the one that has made the fixtures of the release final. A clone may lack the tags.
func latest(ctx context.Context, root string) (commit, release string, _ error) {
	found, err := run(ctx, root, "git", "log", "-1", "--format=%H", "-G", "^[0-9]", "--", finalFile)
	if err != nil || len(found) == 0 {
		return "", "", err
	}
	commit = strings.TrimSpace(string(found))
	// The first commit of a shallow clone seems to add all lines of all files.
	if _, err := run(ctx, root, "git", "rev-parse", "--verify", commit+"^"); err != nil {
		return "", "", errors.New("the history lacks the latest release; run git fetch --unshallow")
	}
	source, err := run(ctx, root, "git", "show", commit+":"+releaseFile)
	return commit, releaseOf(source), err
}

func releaseOf(source []byte) string {
	if match := releaseLine.FindSubmatch(source); match != nil {
		return string(match[1])
	}
	return ""
}

// extract writes the files of a commit into the new directory source. It leaves an archive beside that directory.
func extract(ctx context.Context, root, commit, source string) error {
	archive := source + ".tar"
	if err := os.Mkdir(source, 0o755); err != nil {
		return err
	}
	if _, err := run(ctx, root, "git", "archive", "-o", archive, commit); err != nil {
		return err
	}
	_, err := run(ctx, source, "tar", "-xf", archive)
	return err
}

// buildCommit builds the dfs of a commit. The source goes beside the binary.
func buildCommit(ctx context.Context, root, commit, binary string) error {
	source := binary + "-source"
	if err := extract(ctx, root, commit, source); err != nil {
		return err
	}
	_, err := run(ctx, source, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", binary, "./cmd/dfs")
	return err
}

// buildStandIn builds the dfs of the source tree with next.patch. The patched files go beside the binary.
func buildStandIn(ctx context.Context, root, binary string) error {
	overlay, err := patch(ctx, root, filepath.Dir(binary))
	if err != nil {
		return err
	}
	_, err = run(ctx, root, "go", "build", "-overlay", overlay, "-ldflags=-s -w", "-o", binary, "./cmd/dfs")
	return err
}

var patchedFile = regexp.MustCompile(`(?m)^\+\+\+ b/(.*)$`)

// patch applies next.patch to copies of the files that it changes, in dir. It returns the file for go build -overlay.
func patch(ctx context.Context, root, dir string) (overlay string, _ error) {
	root, err := filepath.Abs(root)
	if err != nil {
		return "", err
	}
	path := filepath.Join(root, "tests/releases/testdata/next.patch")
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for _, match := range patchedFile.FindAllSubmatch(text, -1) {
		name := string(match[1])
		replace[filepath.Join(root, name)] = filepath.Join(dir, name)
		if _, err := run(ctx, root, "cp", "--parents", name, dir); err != nil {
			return "", err
		}
	}
	if _, err := run(ctx, dir, "git", "apply", path); err != nil {
		return "", err
	}
	overlay = filepath.Join(dir, "overlay.json")
	text, _ = json.Marshal(map[string]any{"Replace": replace}) // it has only strings
	return overlay, os.WriteFile(overlay, text, 0o600)
}

// run executes a command in dir, and returns its standard output.
func run(ctx context.Context, dir string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	// Within another repository, git apply would skip the files without a word.
	cmd.Env = append(os.Environ(), "GIT_CEILING_DIRECTORIES="+filepath.Dir(dir))
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return out, nil
}
