package move

// For the tests that need package routertest, which imports this one.
const FirstLoan = firstLoan
