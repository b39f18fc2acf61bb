/* Supplies what Wine 8 lacks. `.ci/full wine` installs this as bcryptprimitives.dll, which each Rust program loads. */

#include <winsock2.h>
#include <ws2tcpip.h>
#include <windows.h>
#include <ntsecapi.h>
#include <stdio.h>

/* IP_RECVECN and IPV6_RECVECN have this number. */
#define RECVECN 50

/* Rust's standard library takes its random numbers from this function. */
__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE bytes, SIZE_T len) {
    return RtlGenRandom(bytes, len);
}

/* quinn-udp reads IPV6_V6ONLY also from an IPv4 socket, which Windows allows. */
static int WINAPI get_option(SOCKET socket, int level, int name, char *value, int *len) {
    int result = getsockopt(socket, level, name, value, len);
    return level == IPPROTO_IPV6 && name == IPV6_V6ONLY ? 0 : result;
}

/* quinn-udp requires the option for ECN. */
static int WINAPI set_option(SOCKET socket, int level, int name, const char *value, int len) {
    if (level != SOL_SOCKET && name == RECVECN) {
        return 0;
    }
    return setsockopt(socket, level, name, value, len);
}

/* Replaces a function of Winsock in the import table of the program. */
static void replace_import(const char *name, void *replacement) {
    void *original = GetProcAddress(GetModuleHandleA("ws2_32"), name);
    char *program = (char *)GetModuleHandleA(NULL);
    IMAGE_NT_HEADERS *headers = (void *)(program + ((IMAGE_DOS_HEADER *)program)->e_lfanew);
    DWORD imports = headers->OptionalHeader.DataDirectory[IMAGE_DIRECTORY_ENTRY_IMPORT].VirtualAddress;

    for (IMAGE_IMPORT_DESCRIPTOR *dll = (void *)(program + imports); dll->Name; dll++) {
        for (void **slot = (void **)(program + dll->FirstThunk); *slot; slot++) {
            if (*slot == original) {
                DWORD former_protection;
                VirtualProtect(slot, sizeof *slot, PAGE_READWRITE, &former_protection);
                *slot = replacement;
            }
        }
    }
}

/* Waits for a file, and delivers the console event whose digit it holds. A test has no window that it could close. */
static DWORD WINAPI deliver_console_event(void *path) {
    FILE *file;
    while (!(file = fopen(path, "r"))) {
        Sleep(100);
    }
    INT_PTR event = fgetc(file) - '0';
    fclose(file);

    LPTHREAD_START_ROUTINE deliver = (void *)GetProcAddress(GetModuleHandleA("kernel32"), "CtrlRoutine");
    return deliver((void *)event);
}

BOOL WINAPI DllMain(HINSTANCE dll, DWORD reason, void *reserved) {
    if (reason != DLL_PROCESS_ATTACH) {
        return TRUE;
    }
    replace_import("getsockopt", get_option);
    replace_import("setsockopt", set_option);

    char *path = getenv("CONSOLE_EVENT_FILE");
    if (path) {
        CreateThread(NULL, 0, deliver_console_event, path, 0, NULL);
    }
    return TRUE;
}
