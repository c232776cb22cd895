// The processor's cycle counter, which a program reads without the C library. On amd64 the kernel
// can turn each reading into a SIGSEGV, whose handler answers with the ordered time.
#include "shim.h"

#include <sys/prctl.h>
#include <ucontext.h>

static bool trapping; // SIGSEGV belongs to this library

#ifdef __x86_64__
static void emulate(int, siginfo_t *info, void *context)
{
	greg_t *r = ((ucontext_t *)context)->uc_mcontext.gregs;
	const uint8_t *code = (const uint8_t *)r[REG_RIP];
	bool privileged = info->si_code == SI_KERNEL && code[0] == 0x0f;
	if (privileged && code[1] == 0x31) { // rdtsc
		r[REG_RIP] += 2;
	} else if (privileged && code[1] == 0x01 && code[2] == 0xf9) { // rdtscp
		r[REG_RIP] += 3;
		r[REG_RCX] = 0;
	} else {
		REAL(signal)(SIGSEGV, SIG_DFL);
		raise(SIGSEGV);
		return;
	}
	struct timespec t;
	clock_gettime(CLOCK_REALTIME, &t);
	uint64_t cycles = deadline_at(&t);
	r[REG_RAX] = cycles & UINT32_MAX;
	r[REG_RDX] = cycles >> 32;
}

void trap_cycle_counter(void)
{
	struct sigaction action = {.sa_sigaction = emulate, .sa_flags = SA_SIGINFO};
	trapping = REAL(sigaction)(SIGSEGV, &action, NULL) == 0 && prctl(PR_SET_TSC, PR_TSC_SIGSEGV) == 0;
	if (!trapping)
		die("cannot intercept the processor's cycle counter");
}
#else
void trap_cycle_counter(void)
{
	die("this server reads the processor's cycle counter, which can be intercepted on amd64 only");
}
#endif

EXPORT int sigaction(int number, const struct sigaction *action, struct sigaction *old)
{
	return REAL(sigaction)(number, trapping && number == SIGSEGV ? NULL : action, old);
}

EXPORT int pthread_sigmask(int how, const sigset_t *set, sigset_t *old)
{
	if (!trapping || !set)
		return REAL(pthread_sigmask)(how, set, old);
	sigset_t others = *set;
	sigdelset(&others, SIGSEGV);
	return REAL(pthread_sigmask)(how, &others, old);
}

EXPORT int sigprocmask(int how, const sigset_t *set, sigset_t *old)
{
	int error = pthread_sigmask(how, set, old);
	return error ? fail(error) : 0;
}
