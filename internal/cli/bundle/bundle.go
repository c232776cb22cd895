package bundle

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/internal/host/diagnostics"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
)

// travelTime is what a request may take beyond the time that its process allows itself.
const travelTime = 3 * time.Second

// A Bundle is the content of an archive.
type Bundle struct {
	Made    time.Time
	Missing []string // a line for each process or file that the archive lacks, with the reason

	files map[string][]byte // by path
}

// A part is the answer of one process.
type part struct {
	name string // of its directory in the archive
	ask  func(context.Context) (control.Diagnosis, error)

	control.Diagnosis
	err error
}

// Collect asks the node or client of a data directory, and for a node all its peers, at the same time. A process that
// does not answer only adds to Bundle.Missing. Collect fails if the caller may not use the directory, and if
// nothing at all could be collected.
func Collect(ctx context.Context, data string, req control.DiagnosisRequest) (*Bundle, error) {
	if _, err := os.ReadDir(data); os.IsPermission(err) {
		return nil, hint.Add(errs.Wrap(errs.AccessDenied, err, "read the data directory"),
			"run as the user that started the node or the client, or as root")
	}
	b := &Bundle{Made: time.Now(), files: map[string][]byte{}}
	local := &part{name: "client", ask: func(ctx context.Context) (control.Diagnosis, error) {
		return control.Diagnose.Call(ctx, data, req)
	}}
	parts := []*part{local}
	if !dial.IsEnrolled(data) {
		local.name = "node"
		id, err := datadir.ReadIdentity(data)
		if errors.Is(err, errs.NotFound) || errors.Is(err, os.ErrPermission) {
			return nil, err
		}
		var others []*part
		if err == nil {
			local.name = fmt.Sprint("node", id.Node)
			others, err = peers(data, id, req)
		}
		if err != nil {
			b.lack("the other nodes", err.Error())
		}
		parts = append(parts, others...)
	}
	askAll(ctx, parts, req.Profile+diagnostics.Patience+travelTime)
	if local.err != nil {
		local.Diagnosis = diagnostics.Remains(ctx, data)
	}
	for _, p := range parts {
		b.add(p)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if len(b.files) == 0 && local.err != nil {
		return nil, local.err
	}
	return b, nil
}

// peers returns the parts of the other nodes, in the order of their IDs.
func peers(data string, id datadir.Identity, req control.DiagnosisRequest) (parts []*part, _ error) {
	if id.Standalone() {
		return nil, nil
	}
	roster, err := datadir.StoredRoster(data, id)
	if err != nil {
		return nil, err
	}
	creds, err := datadir.LoadCredentials(data, time.Now)
	if err != nil {
		return nil, err
	}
	addresses := roster.Others()
	for _, node := range slices.Sorted(maps.Keys(addresses)) {
		ask := func(ctx context.Context) (control.Diagnosis, error) {
			return membership.Diagnose(ctx, creds, node, addresses[node], req)
		}
		parts = append(parts, &part{name: fmt.Sprint("node", node), ask: ask})
	}
	return parts, nil
}

func askAll(ctx context.Context, parts []*part, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var asking sync.WaitGroup
	for _, p := range parts {
		asking.Go(func() {
			p.Diagnosis, p.err = p.ask(ctx)
			if p.err != nil && ctx.Err() != nil {
				p.err = errs.New(errs.Unavailable, "no answer within %v", limit)
			}
		})
	}
	asking.Wait()
}

func (b *Bundle) add(p *part) {
	if p.err != nil {
		b.lack(p.name, p.err.Error())
	}
	for name, content := range p.Files {
		b.files[path.Join(p.name, path.Clean("/"+name))] = content // no name leads out of the directory
	}
	for _, name := range slices.Sorted(maps.Keys(p.Missing)) {
		b.lack(p.name+"/"+name, p.Missing[name])
	}
}

func (b *Bundle) lack(what, why string) {
	b.Missing = append(b.Missing, what+": "+string(diagnostics.Redact([]byte(why))))
}

// Name returns the name of the directory into which the archive unpacks.
func (b *Bundle) Name() string { return "dfs-bundle-" + b.Made.UTC().Format("20060102T150405Z") }

// Write writes the bundle as a compressed tar archive. version is that of the command, as one line.
func (b *Bundle) Write(w io.Writer, version string) error {
	summary := fmt.Sprintf("made at %s by %s\n", b.Made.UTC().Format(time.RFC3339), strings.TrimSpace(version))
	for _, line := range b.Missing {
		summary += "missing: " + line + "\n"
	}
	files := maps.Clone(b.files)
	files["summary.txt"] = []byte(summary)
	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		header := &tar.Header{Name: path.Join(b.Name(), name), Mode: 0o644, Size: int64(len(files[name])), ModTime: b.Made}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(files[name]); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}
