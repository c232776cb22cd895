package vfs

import (
	"context"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// checkReuse is how long one RetentionCheck serves further copies. A data shard refuses a copy
// whose check is too old, and checkReuse is a small part of that limit.
const checkReuse = 250 * time.Millisecond

// A RetentionCheck is a state of the namespace that is no older than the timestamp at.
//
// A copy from history may share only data that is still retained, because replicas may have
// collected any other data. The rules of retention are in the namespace, which a data shard in
// another group cannot read. So the mount checks the rules, and the operation tells the shard how
// recent the check is.
type RetentionCheck struct {
	names index.Reader
	at    hlc.Timestamp
}

// A Cloner prepares copies that share stored data, which is possible within one group.
type Cloner struct {
	store   Store
	reads   *FileReader
	placer  *Placer
	checked atomic.Int64 // a timestamp that the namespace has reached
}

// Source returns the Clone.From for a copy of src at a timestamp, which is 0 for the current state.
// It fails with errs.CrossDevice if the bytes have to be copied. check caches the state of the
// namespace between calls in one Scope, and starts as the zero value.
func (c *Cloner) Source(
	ctx index.Scope, src ids.Ino, at hlc.Timestamp, dst ids.Ino, check *RetentionCheck,
) (from contents.Source, err error) {
	shard := c.store.DataShard(src)
	group := c.placer.GroupOf(src)
	switch names, _ := c.store.Locate(ids.Namespace); {
	case group != c.placer.GroupOf(dst):
		return from, errs.CrossDevice
	case at == 0 && shard == c.store.DataShard(dst):
		return from, nil
	case at == 0 || names == group: // the state machine checks retention
		return contents.Source{Shard: shard, At: at}, nil
	}
	from, err = c.checkedSource(ctx, src, at, check)
	from.Shard = shard
	return from, err
}

// checkedSource returns the At and the Checked of a Source in history, and fails like Source.
func (c *Cloner) checkedSource(
	ctx index.Scope, src ids.Ino, at hlc.Timestamp, check *RetentionCheck,
) (from contents.Source, err error) {
	if now := c.store.Physical(); time.Duration(now-check.at) > checkReuse {
		*check, err = c.checkRetention(ctx, now)
		if err != nil {
			return from, err
		}
	}
	if !retain.RulesOf(check.names).Readable(src, at, retain.Contents) {
		return from, errs.CrossDevice
	}
	return contents.Source{At: at, Checked: check.at}, check.names.Err()
}

// Prepare sets op.Copies, for a Clone that has stopped at a remote extent. rows is the state of
// the source's shard, and check is as for Source. Prepare fails with errs.CrossDevice if the
// bytes have to be copied.
func (c *Cloner) Prepare(ctx index.Scope, rows index.Reader, op *contents.Clone, check *RetentionCheck) (err error) {
	var past contents.Source
	if op.From.At != 0 {
		past, err = c.checkedSource(ctx, op.Src, op.From.At, check)
		if err != nil {
			return err
		}
	}
	err = state.WaitKillable(ctx, func(ctx context.Context) (err error) {
		op.Copies, err = c.store.PrepareClone(ctx, rows, *op, past)
		return err
	})
	if state.KindOf(err) == errs.Interrupted {
		return err
	}
	if err != nil || len(op.Copies) == 0 { // reads and writes either succeed, or have a better error to report
		return errs.CrossDevice
	}
	op.From.Shard = c.store.DataShard(op.Src)
	return nil
}

// checkRetention makes a new RetentionCheck.
func (c *Cloner) checkRetention(ctx index.Scope, now hlc.Timestamp) (check RetentionCheck, err error) {
	check.at = hlc.Timestamp(c.checked.Load())
	if time.Duration(now-check.at) > checkReuse {
		if _, err := c.reads.AsOf(ctx, ids.Namespace, now); state.KindOf(err) == errs.Future {
			return RetentionCheck{}, errs.CrossDevice // the mount's clock is ahead of the namespace's
		} else if err != nil {
			return RetentionCheck{}, err
		}
		check.at = now
		c.checked.Store(int64(now))
	}
	check.names, err = c.reads.Latest(ctx, ids.Namespace)
	return check, err
}

// Clone is copy_file_range(2), and returns the number of bytes copied. The copy shares the stored
// data of src, which may be a file in history. If the data cannot be shared, Clone fails with
// errs.CrossDevice.
func (fs *FS) Clone(ctx *state.Caller, src *File, srcOff int64, dst *Handle, dstOff, length int64) (int64, error) {
	if err := fs.Reads.checkPurged(ctx, src); err != nil {
		return 0, err
	}
	var check RetentionCheck
	from, err := fs.Cloner.Source(ctx, src.Ino, src.At, dst.File.Ino, &check)
	if err == nil {
		err = fs.Reads.settle(ctx, src, false)
	}
	if err == nil {
		err = fs.rules.mayChange(ctx, dst)
	}
	if err == nil {
		err = fs.rules.mayOverwrite(ctx, dst)
	}
	if err == nil {
		err = fs.checkGap(ctx, dst, dstOff)
	}
	if err != nil {
		return 0, err
	}
	op := contents.Clone{
		Src: src.Ino, SrcOff: srcOff, Dst: dst.File.Ino, DstOff: dstOff, Len: length, Quota: dst.File.quota(),
		From: from,
	}
	copied, err := fs.submitClone(ctx, src, dst, op)
	if state.KindOf(err) != errs.CrossDevice {
		return copied, err
	}
	rows, err := fs.Reads.Contents(ctx, src)
	if err == nil {
		err = fs.Cloner.Prepare(ctx, rows, &op, &check)
	}
	// The Copies cover a long range, of which one operation may finish little if it replaces many extents.
	for err == nil && op.Len > 0 {
		var more int64
		more, err = fs.submitClone(ctx, src, dst, op)
		if more == 0 {
			break
		}
		copied += more
		op.SrcOff += more
		op.DstOff += more
		op.Len -= more
	}
	if copied > 0 { // as in write(2), the next call reports an error that lasts
		return copied, nil
	}
	return 0, err
}

// submitClone makes one Clone if the quota allows it, and returns the number of bytes copied.
func (fs *FS) submitClone(ctx *state.Caller, src *File, dst *Handle, op contents.Clone) (int64, error) {
	var res state.Result
	err := fs.checkCopyQuota(ctx, src, dst.File, &op, func() (err error) {
		if err := fs.rules.killUnlessRoot(ctx, dst); err != nil {
			return err
		}
		res, err = fs.ops.do(ctx, fs.store.DataShard(op.Dst), dst.tagForRun(op.Encode()))
		return err
	})
	if err != nil {
		return 0, err
	}
	copied, err := contents.DecodeLength(res.Body)
	if copied > 0 {
		dst.advanceRun(runWrote, res.Timestamp)
		dst.gap.Fill(op.DstOff, op.DstOff+copied)
	}
	return copied, err
}
