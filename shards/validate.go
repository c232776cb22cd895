package shards

import (
	"errors"
	"fmt"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
)

// ErrUndecodable is part of the error with which a replica halts before an operation or a state that it does
// not understand (G22). The kind of that error is errs.NotSupported. Submit refuses such an operation with
// ErrUndecodable too, and the kind errs.Invalid.
//
// Suppose that a newer release has added a way to delete files. If an older replica failed the new operation
// and went on, that replica would list a file that its peers have deleted. So the replica stops with its log
// intact, and applies the operation once a binary that knows the operation replays the log.
var ErrUndecodable = errors.New("this binary cannot decode it")

// undecodable returns ErrUndecodable with the text of cause. It drops the kind of cause, which might start a repair.
func undecodable(cause error) error { return fmt.Errorf("%w: %v", ErrUndecodable, cause) }

// halt returns the error for an operation or a state that the machine has refused with cause.
func halt(what string, cause error) error {
	return hint.Add(errs.Wrap(errs.NotSupported, undecodable(cause), "the replica has halted at %s", what),
		"its data is intact. Install the release that the other nodes run; dfs upgrade status there shows it")
}

// validate fails if the machine cannot decode an operation with dataLen bytes of data. Submit and the
// applier use the same check. So no caller, not even a hostile client, can halt a group whose replicas
// run the same binary.
func (c *Config) validate(sub ids.Subgroup, op []byte, dataLen int) error {
	if d, ok := c.Machine.(statemachine.Dispatcher); ok {
		return d.ValidateOp(sub, op, dataLen)
	}
	return c.Machine.Validate(dataformat.Current, sub, op)
}

// loadMachine shows the machine the state from which the replay begins.
func (c *Config) loadMachine() error {
	d, ok := c.Machine.(statemachine.Dispatcher)
	if !ok {
		return nil
	}
	err := d.Load(c.Index)
	if failed := c.Index.Err(); failed != nil {
		return failed
	}
	if err != nil {
		return halt("the state in its index", err)
	}
	return nil
}
