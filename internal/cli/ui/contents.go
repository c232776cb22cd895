package ui

import (
	"bytes"
	"context"
	"encoding/xml"
	"io"
	"io/fs"
	"mime"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"

	"dfs/internal/leaf/errs"
)

const (
	maxPreviewBytes = 1 << 20  // that the page shows of a text
	maxImageBytes   = 64 << 20 // of an image that the page shows
	sniffBytes      = 4096     // in which the type of an image must show
)

// A preview is what the page shows of a file. An SVG file is both an image and a text.
type preview struct {
	Image bool     `json:"image,omitempty"` // the endpoint image serves it
	Lines []string `json:"lines,omitempty"`
	Note  string   `json:"note,omitempty"` // why there are no lines, or no more
}

// contents returns the preview of the file path at the time at.
func (s *Server) contents(ctx context.Context, q url.Values) (any, error) {
	p, err := s.locate(ctx, q.Get("path"), q.Get("at"))
	if err != nil {
		return nil, err
	}
	if info, err := s.stat(p); err == nil && info.Mode().Type() == fs.ModeSymlink {
		target, err := s.readlink(p)
		return preview{Note: "A symbolic link to " + target}, err
	}
	f, info, head, err := s.openHead(p, maxPreviewBytes)
	if errs.KindOf(err) == errs.NotSupported {
		return preview{Note: err.Error()}, nil
	} else if err != nil {
		return nil, err
	}
	f.Close()
	v := preview{Image: imageType(head, info.Size()) != ""}
	switch binary := bytes.IndexByte(head, 0) >= 0; {
	case len(head) == 0:
		v.Note = "The file is empty."
	case !binary:
		v.Lines = strings.SplitN(strings.TrimSuffix(string(head), "\n"), "\n", maxRows+1)
		if len(v.Lines) > maxRows || info.Size() > maxPreviewBytes {
			v.Lines = v.Lines[:min(len(v.Lines), maxRows)]
			v.Note = "The rest is too long to show. Download the file."
		}
	case info.Size() > maxImageBytes:
		v.Note = "The file is too large to show."
	case !v.Image:
		v.Note = "The file is binary."
	}
	return v, nil
}

// openHead is openRegular, and also reads up to n bytes. That fails for a purged or thinned version.
func (s *Server) openHead(p place, n int64) (*os.File, fs.FileInfo, []byte, error) {
	f, info, err := s.openRegular(p)
	if err != nil {
		return nil, nil, nil, err
	}
	head, err := io.ReadAll(io.NewSectionReader(f, 0, n))
	if err != nil {
		f.Close()
		return nil, nil, nil, describe(err, p.path)
	}
	return f, info, head, nil
}

// imageType returns the media type of the file that begins with head, or "" unless it is an image
// that the page shows. The name of the file plays no part.
func imageType(head []byte, size int64) string {
	if size > maxImageBytes {
		return ""
	}
	head = head[:min(len(head), sniffBytes)]
	if bytes.IndexByte(head, 0) >= 0 { // or a text that begins with "BM" would be a bitmap
		if kind := http.DetectContentType(head); strings.HasPrefix(kind, "image/") {
			return kind
		}
		return ""
	}
	if !bytes.HasPrefix(bytes.TrimLeft(head, "\ufeff \t\r\n"), []byte("<")) {
		return ""
	}
	decoder := xml.NewDecoder(bytes.NewReader(head))
	decoder.Strict = false
	decoder.CharsetReader = func(_ string, r io.Reader) (io.Reader, error) { return r, nil } // "svg" is ASCII
	for {
		token, err := decoder.Token()
		switch root, isRoot := token.(xml.StartElement); {
		case isRoot && root.Name.Local == "svg":
			return "image/svg+xml"
		case isRoot || err != nil:
			return ""
		}
	}
}

func opaqueType([]byte, int64) string { return "application/octet-stream" }

// filePolicy forbids a file to run scripts and to load anything, should a browser ever open it as a
// document. In an img element it can do neither anyway.
const filePolicy = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; sandbox allow-downloads"

// attachment returns a handler that sends the file path as of the time at. A browser that navigates
// there saves it. The handler refuses a file for which typeOf returns no media type.
func (s *Server) attachment(typeOf func(head []byte, size int64) string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		p, err := s.locate(r.Context(), r.FormValue("path"), r.FormValue("at"))
		if err != nil {
			writeError(w, err)
			return
		}
		f, info, head, err := s.openHead(p, sniffBytes)
		if err != nil {
			writeError(w, err)
			return
		}
		defer f.Close()
		kind := typeOf(head, info.Size())
		if kind == "" {
			writeError(w, errs.New(errs.NotSupported, "the page cannot show %q", p.path))
			return
		}
		name := map[string]string{"filename": strings.ToValidUTF8(path.Base(p.path), "_")}
		w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", name))
		w.Header().Set("Content-Type", kind)
		w.Header().Set("Content-Security-Policy", filePolicy)
		http.ServeContent(w, r, "", info.ModTime(), f)
	}
}
