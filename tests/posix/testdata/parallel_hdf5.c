// Usage: mpirun -n N parallel_hdf5 PATH...
//
// The ranks write one HDF5 file, each through its own PATH. For every dataset, the library writes the
// fill value from one rank and passes a barrier. Each rank then writes its row. Nothing syncs the file
// in between. At the end, each rank prints the number of wrong values that it reads.
#include <hdf5.h>
#include <stdio.h>

enum { DATASETS = 40, COLUMNS = 300 };

static int rank, ranks;

static hid_t must(hid_t result) {
	if (result < 0)
		MPI_Abort(MPI_COMM_WORLD, 1);
	return result;
}

static int value(int dataset, int row, int column) {
	return 1 + (dataset * ranks + row) * COLUMNS + column;
}

static const char *name_of(int dataset) {
	static char name[16];
	snprintf(name, sizeof name, "%d", dataset);
	return name;
}

// write_row uses independent I/O for even datasets, and collective I/O for odd ones.
static void write_row(hid_t file, int dataset) {
	int fill = -1, row[COLUMNS];
	for (int column = 0; column < COLUMNS; column++)
		row[column] = value(dataset, rank, column);
	hsize_t shape[] = {ranks, COLUMNS}, start[] = {rank, 0}, count[] = {1, COLUMNS};
	hid_t space = must(H5Screate_simple(2, shape, NULL));
	hid_t creation = must(H5Pcreate(H5P_DATASET_CREATE));
	hid_t transfer = must(H5Pcreate(H5P_DATASET_XFER));
	must(H5Pset_fill_value(creation, H5T_NATIVE_INT, &fill));
	must(H5Pset_dxpl_mpio(transfer, dataset % 2 ? H5FD_MPIO_COLLECTIVE : H5FD_MPIO_INDEPENDENT));
	hid_t set = must(H5Dcreate2(file, name_of(dataset), H5T_NATIVE_INT, space, H5P_DEFAULT, creation, H5P_DEFAULT));
	must(H5Sselect_hyperslab(space, H5S_SELECT_SET, start, NULL, count, NULL));
	must(H5Dwrite(set, H5T_NATIVE_INT, must(H5Screate_simple(2, count, NULL)), space, transfer, row));
	must(H5Dclose(set));
}

static int count_wrong(hid_t file, int dataset) {
	int wrong = 0, rows[ranks][COLUMNS];
	hid_t set = must(H5Dopen2(file, name_of(dataset), H5P_DEFAULT));
	must(H5Dread(set, H5T_NATIVE_INT, H5S_ALL, H5S_ALL, H5P_DEFAULT, rows));
	must(H5Dclose(set));
	for (int row = 0; row < ranks; row++)
		for (int column = 0; column < COLUMNS; column++)
			wrong += rows[row][column] != value(dataset, row, column);
	return wrong;
}

int main(int argc, char **argv) {
	MPI_Init(&argc, &argv);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	MPI_Comm_size(MPI_COMM_WORLD, &ranks);
	const char *path = argv[1 + rank];
	hid_t access = must(H5Pcreate(H5P_FILE_ACCESS));
	must(H5Pset_fapl_mpio(access, MPI_COMM_WORLD, MPI_INFO_NULL));

	hid_t file = must(H5Fcreate(path, H5F_ACC_TRUNC, H5P_DEFAULT, access));
	for (int dataset = 0; dataset < DATASETS; dataset++)
		write_row(file, dataset);
	must(H5Fclose(file));

	int wrong = 0;
	file = must(H5Fopen(path, H5F_ACC_RDONLY, access));
	for (int dataset = 0; dataset < DATASETS; dataset++)
		wrong += count_wrong(file, dataset);
	must(H5Fclose(file));
	printf("wrong values: %d\n", wrong);
	return MPI_Finalize();
}
