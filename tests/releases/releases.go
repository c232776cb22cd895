package releases

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// releaseFile has the constant dataformat.Release. The path is relative to the root of the repository.
const releaseFile = "internal/leaf/dataformat/dataformat.go"

var releaseLine = regexp.MustCompile(`(?m)^const Release = "(.*)"$`)

// A Pair is the two binaries of an upgrade.
type Pair struct {
	Old, New string
	StandIn  bool // New is the stand-in, and has its rules
}

// Build returns a Pair for the repository at root. own is the binary of the source tree, which is one of the two.
// Build puts the other binary into the directory dir.
func Build(ctx context.Context, root, own, dir string) (Pair, error) {
	other := filepath.Join(dir, "dfs")
	commit, err := previous(ctx, root)
	if err != nil {
		return Pair{}, err
	}
	if commit != "" {
		return Pair{Old: other, New: own}, buildCommit(ctx, root, commit, other)
	}
	overlay, err := patch(ctx, root, dir)
	if err == nil {
		_, err = run(ctx, root, "go", "build", "-overlay", overlay, "-ldflags=-s -w", "-o", other, "./cmd/dfs")
	}
	return Pair{Old: own, New: other, StandIn: true}, err
}

// previous returns the last commit of the release before that of the source tree, or "" if there is no such
// release. It reads the history of releaseFile, because a clone may lack the tags.
func previous(ctx context.Context, root string) (commit string, _ error) {
	text, err := os.ReadFile(filepath.Join(root, releaseFile))
	if err != nil {
		return "", err
	}
	own := releaseOf(text)
	changes, err := run(ctx, root, "git", "log", "--first-parent", "--format=%H^", "--", releaseFile)
	if err != nil {
		return "", err
	}
	// HEAD comes first, because the change of the release may not be committed yet.
	for _, commit := range append([]string{"HEAD"}, strings.Fields(string(changes))...) {
		text, _ := run(ctx, root, "git", "show", commit+":"+releaseFile) // it fails before the first release
		if release := releaseOf(text); release != own && release != "" {
			return commit, nil
		}
	}
	if own != "0.1.0" {
		return "", fmt.Errorf("the history of %s has no release before %s; is the clone shallow?", root, own)
	}
	return "", nil
}

func releaseOf(source []byte) string {
	if match := releaseLine.FindSubmatch(source); match != nil {
		return string(match[1])
	}
	return ""
}

// buildCommit builds the dfs of a commit. The source goes beside the binary.
func buildCommit(ctx context.Context, root, commit, binary string) error {
	source := binary + "-source"
	archive := source + ".tar"
	if err := os.Mkdir(source, 0o755); err != nil {
		return err
	}
	if _, err := run(ctx, root, "git", "archive", "-o", archive, commit); err != nil {
		return err
	}
	if _, err := run(ctx, source, "tar", "-xf", archive); err != nil {
		return err
	}
	_, err := run(ctx, source, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", binary, "./cmd/dfs")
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
