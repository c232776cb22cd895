package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/time/rate"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/cli/describe"
	"dfs/internal/fs/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/timefmt"
)

// archiveFlags are the flags of the commands that read a backup themselves.
type archiveFlags struct {
	data, endpoint        string
	chain, uploadedBefore string
	identities            []string
	asJSON                bool
}

func (f *archiveFlags) addTo(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.endpoint, "endpoint", "", endpointUsage)
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
}

func (f *archiveFlags) addData(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.data, "data", "", backupDataUsage)
}

// addFilters adds the flags that hide parts of a backup.
func (f *archiveFlags) addFilters(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.chain, "chain", "", "use only the chain with this `name`; see dfs backup status TARGET")
	cmd.Flags().StringVar(&f.uploadedBefore, "uploaded-before", "",
		"ignore the objects that the store has received since this `time`, as after an attack")
}

func (f *archiveFlags) applyFilters(a *archive.Archive) error {
	if f.chain != "" {
		var ok bool
		if a.Chain, ok = format.ParseChain(f.chain); !ok {
			return usageError("dfs backup status TARGET lists them", "%q is not the name of a chain", f.chain)
		}
	}
	if f.uploadedBefore != "" {
		t, err := timefmt.Parse(f.uploadedBefore, time.Now().In(timefmt.Local()))
		if err != nil {
			return usageError("for example: 2026-11-22T10:42", "--uploaded-before: %q %v", f.uploadedBefore, err)
		}
		a.UploadedBefore = t
	}
	return nil
}

func (f *archiveFlags) addIdentity(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar(&f.identities, "identity", nil, "`file` with a private key of age; may be repeated")
}

// A backupReader is a backup that a command reads.
type backupReader struct {
	archive.Archive
	bar     *progress
	cluster *control.Backup // nil if the command was given a target
}

// openBackup opens the backup at the target in args or, if there is none, that of the cluster.
func (e *env) openBackup(cmd *cobra.Command, args []string, f archiveFlags) (r *backupReader, err error) {
	r = &backupReader{bar: e.newProgress(inBytes, f.asJSON)}
	if err := f.applyFilters(&r.Archive); err != nil {
		return nil, err
	}
	var l store.Location
	if len(args) > 0 {
		if l, err = store.Parse(args[0], f.endpoint); err != nil {
			return nil, asUsageError(cmd, err)
		}
	} else if r.cluster, err = e.getBackup(cmd.Context(), f.data); err != nil {
		return nil, err
	} else {
		l = store.Location{Target: r.cluster.Target, Endpoint: cmp.Or(f.endpoint, r.cluster.Endpoint)}
	}
	for _, name := range f.identities {
		keys, err := readIdentities(name)
		if err != nil {
			return nil, err
		}
		r.Keys = append(r.Keys, keys...)
	}
	var mu sync.Mutex
	r.Progress = r.bar.set
	r.Warn = func(err error) {
		mu.Lock()
		defer mu.Unlock()
		r.bar.clear()
		e.listToThaw(err)
		e.say("warning: %v", err)
	}
	notices := rate.Sometimes{Interval: waitNoticePeriod}
	waiting := func(err error) {
		notices.Do(func() {
			mu.Lock()
			defer mu.Unlock()
			r.bar.clear()
			e.say("%v", err)
		})
	}
	s, err := store.Open(l)
	if err != nil {
		return nil, err
	}
	r.Store = store.WithPolicy(s, store.Policy{Patience: archive.Patience, Waiting: waiting})
	return r, nil
}

// waitNoticePeriod is the least time between two lines that say what a reader of a backup waits for.
const waitNoticePeriod = 10 * time.Second

// maxShownToThaw is how many archived objects a command lists on a terminal.
const maxShownToThaw = 10

// listToThaw prints the objects of an archive.ThawError in err, if there is one. If they would flood a
// terminal, it writes them to a temporary file instead.
func (e *env) listToThaw(err error) {
	thaw, ok := errors.AsType[*archive.ThawError](err)
	if !ok {
		return
	}
	if len(thaw.URLs) > maxShownToThaw && isTerminal(e.stderr) {
		file, err := os.CreateTemp("", "dfs-thaw-*.txt")
		if err == nil {
			_, err = fmt.Fprintln(file, strings.Join(thaw.URLs, "\n"))
			err = errors.Join(err, file.Close())
		}
		if err == nil {
			e.say("the archived objects are listed in %s", file.Name())
			return
		}
	}
	for _, url := range thaw.URLs {
		e.say("archived: %s", url)
	}
}

func readIdentities(name string) (format.Identities, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "read the identity")
	}
	defer file.Close()
	keys, err := format.ParseIdentities(file)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "cannot use %s", name)
	}
	return keys, nil
}

func newBackupStatus(e *env) *cobra.Command {
	var f archiveFlags
	cmd := &cobra.Command{
		Use:   "status [TARGET]",
		Short: "Show how far the backup is",
		Long: `Show the latest moment in the cluster's backup, its settings, and what keeps it from going on.

With TARGET, list the chains there, and the moments that each has. That needs no cluster and no key.
If objects are missing, as in a copy of a target that was in use, also name the last whole moment.`,
		Example: "  dfs backup status\n  dfs backup status s3://bucket/prefix",
		Args:    optionalArgs("a target"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				b, err := e.getBackup(cmd.Context(), f.data)
				if err != nil {
					return err
				}
				b.LeftOut = e.listExcluded(cmd.Context(), f.data)
				return e.printAs(f.asJSON, b, describe.Backup(b))
			}
			r, err := e.openBackup(cmd, args, f)
			if err != nil {
				return err
			}
			chains, err := r.Chains(cmd.Context())
			if err != nil {
				return err
			}
			return e.printAs(f.asJSON, map[string]any{"chains": chains}, describe.Chains(chains))
		},
	}
	f.addTo(cmd)
	f.addData(cmd)
	return cmd
}

// printAs prints either a value in JSON or its text.
func (e *env) printAs(asJSON bool, v any, text string) error {
	if asJSON {
		return e.printJSON(v)
	}
	e.print("%s", text)
	return nil
}

func newBackupVerify(e *env) *cobra.Command {
	var f archiveFlags
	cmd := &cobra.Command{
		Use:   "verify [TARGET]",
		Short: "Read the whole backup, and check it",
		Long: `Download every object of the cluster's backup, or of the one at TARGET, and check its checksum. That
finds objects that are missing, truncated or altered by accident, and needs no key.

With --identity, also decrypt the objects, and check that the backup has a consistent filesystem with
all of its data. Do that now and then, since only this shows that you still have the right key.

The command lists the damaged objects and exits with 5. To make a chain that does not need them:
dfs backup sync --full. Without TARGET it also tells the cluster, which is then degraded and lets no
older chain expire, until that full backup is complete or this command finds the chain intact. What was
found with --identity can be ruled out only with --identity.`,
		Example: "  dfs backup verify\n  dfs backup verify s3://bucket/prefix --identity key.txt",
		Args:    optionalArgs("a target"),
		RunE: func(cmd *cobra.Command, args []string) error {
			r, err := e.openBackup(cmd, args, f)
			if err != nil {
				return err
			}
			known := cmp.Or(r.cluster, &control.Backup{})
			v, err := r.Verify(cmd.Context(), format.Chain(known.Chain), known.Rounds)
			r.bar.clear()
			if v == nil || err != nil && len(v.Problems) == 0 {
				return err
			}
			unchecked := err
			if unchecked != nil {
				r.Warn(errs.Wrap(errs.IO, unchecked, "not all objects were checked"))
				v.Whole = 0
			}
			var unreported error
			// Without a cut, the share may not be mounted. And an incomplete check rules nothing out.
			if known.Chain != 0 && v.Latest != 0 && (unchecked == nil || v.Current != "") {
				unreported = e.reportVerification(cmd.Context(), known, v, f.data)
			}
			if err := e.printAs(f.asJSON, v, describe.Verification(v)); err != nil {
				return err
			}
			switch target := r.Store.Location().Target; {
			case len(v.Problems) > 0:
				if unreported != nil {
					r.Warn(unreported)
				}
				return hint.Add(errs.New(errs.Corrupt, "the backup at %s has %s", target, describe.Count(len(v.Problems), "problem")),
					"while the cluster exists, upload everything anew with dfs backup sync --full; "+
						"the damaged chain stays until it expires, or until dfs backup expire")
			case v.Latest == 0:
				return hint.Add(errs.New(errs.NotFound, "the first full backup at %s is not complete", target),
					"wait for it with: dfs backup sync")
			}
			return unreported
		},
	}
	f.addTo(cmd)
	f.addData(cmd)
	f.addIdentity(cmd)
	return cmd
}

// reportVerification gives the cluster the result for its current chain. In return, it adds to that result any damage
// that the cluster knows of, and that this check could not have found.
func (e *env) reportVerification(ctx context.Context, b *control.Backup, v *archive.Verification, data string) error {
	if v.Current == "" && b.Damage == "" {
		return nil
	}
	report := control.BackupDamage{Chain: b.Chain, Problem: v.Current, Decrypted: v.Decrypted}
	known, err := askNode(ctx, e, data, control.ReportBackupDamage, report)
	if err != nil && v.Current == "" {
		return errs.Wrap(errs.KindOf(err), err, "cannot ask the cluster whether this rules out its damage (%s)", b.Damage)
	}
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "cannot record the result in the cluster")
	}
	if known != "" && v.Current == "" {
		v.Problems = append(v.Problems, "the cluster knows of damage that this check cannot rule out: "+known)
		v.Whole = 0
	}
	return nil
}

func newBackupExpire(e *env) *cobra.Command {
	var f archiveFlags
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "expire",
		Short: "Delete all chains of the backup but the latest",
		Long: `Delete the chains before the current one now, instead of when they are older than --keep. That gives up
the moments that the cluster no longer retained at the last full backup.

After dfs purge, "dfs backup sync --full" and this command remove the purged contents from the backup.
Under object lock, nothing can be deleted before its lock ends.`,
		Example: "  dfs backup sync --full && dfs backup expire",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := e.openBackup(cmd, nil, f)
			if err != nil {
				return err
			}
			return e.expireBackup(cmd.Context(), r, discard, f.asJSON)
		},
	}
	f.addTo(cmd)
	f.addData(cmd)
	discard.addTo(cmd)
	return cmd
}

func (e *env) expireBackup(ctx context.Context, r *backupReader, discard discardFlags, asJSON bool) error {
	current := format.Chain(r.cluster.Chain)
	if r.cluster.Full != nil || r.cluster.Halted || current == 0 {
		return hint.Add(errs.New(errs.Busy, "the latest full backup is not complete"), "see: dfs backup status")
	}
	if r.cluster.Damaged {
		return errs.Wrap(errs.Corrupt, archive.ErrIncomplete, "%s", r.cluster.Damage)
	}
	ok, err := e.approve(ctx, discard, asJSON, func() (string, error) {
		chains, err := r.Chains(ctx)
		chains = slices.DeleteFunc(chains, func(c archive.ChainInfo) bool { return c.Name >= current.String() })
		if len(chains) == 0 {
			return "", err
		}
		return "would delete:\n" + describe.Chains(chains), err
	})
	if !ok {
		return err
	}
	result, err := archive.Expire(ctx, r.Store, current, hlc.Latest, r.Progress)
	r.bar.clear()
	if errors.Is(err, store.ErrLocked) {
		return hint.Add(err, "the chain stays whole; run this command again when its lock has ended")
	} else if err != nil {
		return err
	}
	var bytes int64
	for _, c := range result.Deleted {
		bytes += c.Bytes
	}
	return e.printAs(asJSON, map[string]any{"deleted": append([]archive.ChainInfo{}, result.Deleted...)},
		fmt.Sprintf("deleted %s, %s\n", describe.Count(len(result.Deleted), "chain"), describe.Bytes(bytes)))
}

const backupAtUsage = "a time as in @t=, or the name of a snapshot (default: the latest moment in the backup)"

// loadBackup reads the metadata of the moment that the text of --at names.
func (e *env) loadBackup(cmd *cobra.Command, r *backupReader, at string) (*archive.Image, error) {
	if err := r.checkIdentity(cmd); err != nil {
		return nil, err
	}
	spec, notTime := history.ParseSpec(at, timefmt.Local())
	switch {
	case at == "":
		return r.Load(cmd.Context(), 0)
	case notTime == nil && spec.Version != 0:
		return nil, usageError("give a time", "a backup does not know versions such as %q", at)
	case notTime == nil && spec.Relative():
		return r.Load(cmd.Context(), max(1, hlc.FromTime(time.Now())-hlc.Timestamp(spec.Back)))
	case notTime == nil:
		return r.Load(cmd.Context(), max(1, spec.At))
	}
	moment, err := r.FindSnapshot(cmd.Context(), at)
	if errors.Is(err, archive.ErrNoSnapshot) {
		return nil, usageError("dfs backup snapshots lists them; as a time, "+notTime.Error(), "the backup has no snapshot %q", at)
	}
	if err != nil {
		return nil, err
	}
	return r.Load(cmd.Context(), moment)
}

// findLag warns if a path lacks calls that had returned by the time in the text of --at, or may lack some.
func (r *backupReader) findLag(ctx context.Context, im *archive.Image, at, path string) *mountcall.Lag {
	_, notTime := history.ParseSpec(at, timefmt.Local())
	if at == "" || notTime != nil {
		return nil
	}
	found := im.FindLag(ctx, path)
	for _, warning := range describe.LagWarnings(found) {
		r.Warn(errors.New(warning))
	}
	return found.Lag
}

// checkLag fails if an extraction lacks calls for which dfs restore would refuse its time.
func checkLag(lag *mountcall.Lag) error {
	if lag == nil || lag.OnlyWrites {
		return nil
	}
	return hint.Add(errs.New(errs.Stale, "the files lack changes that took effect later than %v", lag.Time),
		"get them into another directory with --at %v", lag.Moment)
}

func (r *backupReader) checkIdentity(cmd *cobra.Command) error {
	if r.Keys == nil {
		return usageError("pass the file that age-keygen has written", "%s needs --identity", cmd.CommandPath())
	}
	return nil
}

func newBackupGet(e *env) *cobra.Command {
	var f archiveFlags
	var at, to string
	cmd := &cobra.Command{
		Use:   "get TARGET PATH",
		Short: "Take a file or tree out of a backup, with no cluster",
		Long: `Write the file or tree at PATH, as it was at a moment, into a directory. PATH begins at the root of the
filesystem, not at the mount point: /mnt/dfs/home/ann is /home/ann. It appears as DIR/ann. With the path /,
the entries of the root appear in DIR. Nothing is overwritten.

Permissions, times, extended attributes, hard links and holes come back, and owners if root runs the
command. It needs space in $TMPDIR for the backup's metadata, about 1 KiB for each file.

If an object is damaged, the command writes all the rest, names the object, and exits with 5. A file that
had data in it gets the suffix ` + archive.DamagedSuffix + `, and has zeros there. If DIR cannot take a file or one of its
attributes, the command also writes all the rest, names the file, and exits with 1. If the target stays busy
or goes away, or has archived some objects, the command keeps the files that are complete, names the others,
and fails.

If calls below PATH had returned by the given time but took effect later, the command names the first moment
that has them. It then exits with 1, unless those calls were only writes to files that were still open.`,
		Example: "  dfs backup get s3://bucket/prefix /home/ann --at -3d --identity key.txt --to rescued",
		Args:    needArgs("a target", "a path"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if to == "" {
				return usageError("for example: "+firstExample(cmd), "dfs backup get needs --to")
			}
			r, err := e.openBackup(cmd, args, f)
			if err != nil {
				return err
			}
			defer r.bar.clear()
			limitBackupMemory()
			im, err := e.loadBackup(cmd, r, at)
			if err != nil {
				return err
			}
			defer func() { err = errors.Join(err, im.Close()) }()
			lag := r.findLag(cmd.Context(), im, at, args[1])
			result, err := im.Extract(cmd.Context(), args[1], to)
			r.bar.clear()
			if result == nil && lag != nil && errs.KindOf(err) == errs.NotFound {
				return hint.Add(err, "a call that took effect later may have created it; try --at %v", lag.Moment)
			}
			if result == nil {
				return err
			}
			const help = "another moment may have them; see: dfs backup get --help"
			result.Later = lag
			return errors.Join(cmp.Or(e.reportBackupResult(im, result, "extracted", f.asJSON, help), checkLag(lag)), err)
		},
	}
	f.addTo(cmd)
	f.addIdentity(cmd)
	f.addFilters(cmd)
	cmd.Flags().StringVar(&at, "at", "", backupAtUsage)
	cmd.Flags().StringVar(&to, "to", "", "`directory` to write into; it is created if necessary")
	_ = cmd.MarkFlagDirname("to") // the flag exists
	return cmd
}

// reportBackupResult prints what was written, and fails if anything is missing. help is the hint for that case.
func (e *env) reportBackupResult(im *archive.Image, r *archive.Result, verb string, asJSON bool, help string) error {
	if err := e.printAs(asJSON, r, describe.BackupResult(r, verb)); err != nil {
		return err
	}
	switch {
	case r.Withheld != nil:
		err := errs.Wrap(errs.KindOf(r.Withheld), r.Withheld, "some files were not written")
		advice := "get the listed paths into another directory"
		if first := hint.Of(err); first != "" {
			advice = first + "; " + advice
		}
		return hint.Add(err, "%s", advice)
	case len(r.Damage) > 0:
		if len(r.LostPrograms) > 0 {
			help += "; lost objects and servers: " + strings.Join(r.LostPrograms, ", ")
		}
		if im.Alternative != 0 {
			help = fmt.Sprintf("a later chain may have them: start over with --chain %v", im.Alternative)
		}
		if whole := im.LastWhole(); whole != 0 {
			help += "; " + archive.WholeHint(whole)
		}
		damage := strings.Join(r.Damage[:min(len(r.Damage), 3)], "; ")
		return hint.Add(errs.New(errs.Corrupt, "some files are lost, because %s", damage), "%s", help)
	case len(r.LostFiles) > 0:
		err := errs.New(errs.Stale, "the backup lacks %s at that moment, which the cluster had discarded, purged or lost",
			describe.Count(len(r.LostFiles), "file"))
		return hint.Add(err, "%s", help)
	case len(r.Failed) > 0:
		err := errs.New(errs.IO, "the destination has refused %s, wholly or in part", describe.Count(len(r.Failed), "file"))
		return hint.Add(err, "get the listed paths into another directory, or read them with dfs backup mount")
	}
	return nil
}
