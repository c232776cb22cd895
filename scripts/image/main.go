// Image packs a directory as a container image with one layer. It needs neither root nor a container engine.
//
//	image -name localhost/dfs:1 -entrypoint /usr/bin/dfs-csi -o dfs.tar DIRECTORY
//
// The archive is an OCI image layout that also has the manifest of docker save, so tools that know either
// format can load or push it. Its bytes depend only on the flags, and on the names, contents and execute
// permissions of the files.
package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"runtime"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

func main() {
	var (
		tag        = flag.String("name", "", "the image's `repository:tag`")
		entrypoint = flag.String("entrypoint", "", "the `program` that a container runs")
		arch       = flag.String("arch", runtime.GOARCH, "the architecture of the programs, as in GOARCH")
		out        = flag.String("o", "", "the `archive` to write")
	)
	flag.Parse()
	if flag.NArg() != 1 || *tag == "" || *entrypoint == "" || *out == "" {
		fmt.Fprintln(os.Stderr, "usage: image -name REPOSITORY:TAG -entrypoint PROGRAM [-arch ARCH] -o ARCHIVE DIRECTORY")
		os.Exit(2)
	}
	image, err := build(os.DirFS(flag.Arg(0)), *entrypoint, *arch)
	if err == nil {
		err = save(image, *tag, *out)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

// build returns an image with the files of root.
func build(root fs.FS, entrypoint, arch string) (v1.Image, error) {
	var files bytes.Buffer
	if err := archive(&files, root); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
	if err != nil {
		return nil, err
	}
	image := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	image, err = mutate.ConfigFile(image, &v1.ConfigFile{
		OS: "linux", Architecture: arch, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: []string{entrypoint}, Env: []string{"PATH=/usr/bin:/bin"}},
	})
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(image, layer)
}

// save writes image to the file out, under the name tag.
func save(image v1.Image, tag, out string) error {
	ref, err := name.NewTag(tag)
	if err != nil {
		return err
	}
	manifest, err := image.Manifest()
	if err != nil {
		return err
	}
	blob := func(d v1.Descriptor) string { return path.Join("blobs", d.Digest.Algorithm, d.Digest.Hex) }
	docker, err := json.Marshal(tarball.Manifest{{
		Config: blob(manifest.Config), RepoTags: []string{tag}, Layers: []string{blob(manifest.Layers[0])},
	}})
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "image")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	oci, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	names := map[string]string{"io.containerd.image.name": tag, "org.opencontainers.image.ref.name": ref.TagStr()}
	if err := oci.AppendImage(image, layout.WithAnnotations(names)); err != nil {
		return err
	}
	if err := oci.WriteFile("manifest.json", docker, 0o644); err != nil {
		return err
	}
	f, err := os.Create(out)
	if err != nil {
		return err
	}
	return errors.Join(archive(f, os.DirFS(dir)), f.Close())
}

// archive writes the files of root as a tar archive, without their owners and times, and regardless of
// the umask with which they were made.
func archive(w io.Writer, root fs.FS) error {
	t := tar.NewWriter(w)
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		header := tar.Header{Name: name, Mode: 0o644}
		if info.Mode()&0o100 != 0 {
			header.Mode = 0o755
		}
		var content []byte
		switch info.Mode().Type() {
		case fs.ModeDir:
			header.Typeflag, header.Name = tar.TypeDir, name+"/"
		case fs.ModeSymlink:
			header.Typeflag = tar.TypeSymlink
			header.Linkname, err = fs.ReadLink(root, name)
		case 0:
			content, err = fs.ReadFile(root, name)
			header.Typeflag, header.Size = tar.TypeReg, int64(len(content))
		default:
			err = fmt.Errorf("%s is not a file, a directory or a symbolic link", name)
		}
		if err == nil {
			err = t.WriteHeader(&header)
		}
		if err == nil {
			_, err = t.Write(content)
		}
		return err
	})
	return errors.Join(err, t.Close())
}
