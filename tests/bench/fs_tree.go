package bench

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
)

// The tree workloads model a source tree: treeDirs directories, half of them nested, each with
// treeFiles files of up to treeLargest bytes.
const (
	treeDirs    = 100
	treeFiles   = 20
	treeLargest = 16 << 10
)

func (r *run) tree() string { return filepath.Join(r.dir(0), "tree") }

// treeDir returns the path of directory i. An odd-numbered directory is a child of directory i-1.
func (r *run) treeDir(i int) string {
	return filepath.Join(r.tree(), "dir"+strconv.Itoa(i/2), []string{"", "below"}[i%2])
}

func writeTree(r *run) error {
	if err := os.Mkdir(r.tree(), 0o700); err != nil {
		return err
	}
	p, dirs := randomBytes(treeLargest), r.scaled(treeDirs)
	return r.time(dirs*(treeFiles+1), func() error {
		for i := range dirs {
			if err := os.Mkdir(r.treeDir(i), 0o700); err != nil {
				return err
			}
			for k := range treeFiles {
				name := filepath.Join(r.treeDir(i), strconv.Itoa(k))
				if err := writeFile(name, p[:treeLargest*(k+1)/treeFiles]); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func readTree(r *run) error {
	return r.time(r.scaled(treeDirs)*(treeFiles+1), func() error {
		return filepath.WalkDir(r.tree(), func(name string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			_, err = os.ReadFile(name)
			return err
		})
	})
}

func removeTree(r *run) error {
	return r.time(r.scaled(treeDirs)*(treeFiles+1), func() error { return os.RemoveAll(r.tree()) })
}
