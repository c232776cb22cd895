package posix

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// Two MPI ranks on two mounts write one HDF5 file. They order their writes only with barriers, which the
// filesystem does not see.
func TestParallelHDF5(t *testing.T) {
	testenv.NeedPrograms(t, "h5pcc.openmpi", "mpirun.openmpi")
	w := newWorkspace(t, true)
	source, err := filepath.Abs("testdata/parallel_hdf5.c")
	if err != nil {
		t.Fatal(err)
	}
	script := fmt.Sprintf(`h5pcc.openmpi -shlib -o writer %q
		mpirun.openmpi --allow-run-as-root --oversubscribe --bind-to none --mca pml ob1 --mca btl self,vader \
			--mca mpi_yield_when_idle 1 -n 2 ./writer %q %q`,
		source, filepath.Join(cluster.mount(0), w.dir, "data.h5"), filepath.Join(cluster.mount(1), w.dir, "data.h5"))
	out, _, err := command(t.TempDir(), 2*time.Minute, nil, "sh", "-ec", script)
	if err != nil || strings.Count(out, "wrong values: 0\n") != 2 {
		t.Fatalf("%v\n%s", err, out)
	}
}
