package node

import (
	"errors"
	"slices"

	"dfs/internal/leaf/errs"
)

// cleanupStack closes the parts of a node in the reverse order of their opening (ND4).
type cleanupStack struct{ steps []cleanupStep }

type cleanupStep struct {
	name string // prefixes the step's error
	run  func() error
}

func (c *cleanupStack) push(name string, run func() error) {
	c.steps = append(c.steps, cleanupStep{name, run})
}

// run runs and removes all steps, even if some fail, and returns their joined errors.
func (c *cleanupStack) run() error {
	var all []error
	for _, step := range slices.Backward(c.steps) {
		if err := step.run(); err != nil {
			all = append(all, errs.Wrap(errs.KindOf(err), err, "%s", step.name))
		}
	}
	c.steps = nil
	return errors.Join(all...)
}
