package command

import (
	"path"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// CheckUncovered fails with errs.NotPermitted if a change concerns a path that another mount hides from the
// caller, which no system call could change. Containers use such mounts to make part of a volume read-only.
func (c *Call) CheckUncovered(changes []mountcall.RestoreChange) error {
	if len(c.Covered) == 0 {
		return nil
	}
	dir, err := c.dirPath()
	if err != nil {
		return err
	}
	for _, change := range changes {
		to := path.Join("/", dir, change.Path)
		from := path.Join("/", dir, change.From)
		for _, covered := range c.Covered {
			// The rename of a directory takes the mounts below it along.
			if isWithin(to, covered) || change.From != "" && (isWithin(from, covered) || isWithin(covered, from)) {
				return hint.Add(errs.New(errs.NotPermitted, "%q: another mount is in the way", change.Path),
					"unmount that, or restore the paths beside it")
			}
		}
	}
	return nil
}

func isWithin(name, dir string) bool {
	rest, ok := strings.CutPrefix(name, dir)
	return ok && (rest == "" || rest[0] == '/')
}

// dirPath returns the path from c.Root to c.Dir.
func (c *Call) dirPath() (dir string, _ error) {
	r, err := c.Reads.Latest(c.Ctx, ids.Namespace)
	if err != nil {
		return "", err
	}
	steps, err := namespace.Path(r, c.Root, c.Dir)
	if err != nil {
		return "", err
	}
	dir = "."
	for _, step := range steps[1:] {
		if step.Name == "" {
			return "", errs.New(errs.NotFound, "the directory has been removed")
		}
		dir = path.Join(dir, step.Name)
	}
	return dir, nil
}
