package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.jna.Library;
import com.sun.jna.NativeLibrary;
import com.sun.jna.Platform;
import java.io.File;
import java.io.IOException;
import java.lang.ref.Cleaner;
import java.lang.ref.WeakReference;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

/**
 * Keeps the functions of {@link Native} bound to the library for as long as it is reachable. Bound functions would keep
 * the class loader from being collected. Only this class uses JNA.
 */
final class Binding {
    /** RTLD_LAZY and RTLD_NODELETE. Threads run the library's destructors when they end, so it must stay mapped. */
    private static final int OPEN_FLAGS = Platform.isMac() ? 0x81 : 0x1001;

    private static volatile WeakReference<Binding> current = new WeakReference<>(null);
    /** The number of bindings that were not cleaned yet. The monitor of the class guards it, and the path. */
    private static int count;
    /** The name under which the library is loaded, or null. Its file may have been deleted. */
    private static Path loaded;

    private Binding() {}

    /** Loads the library that INKFAST_LIBRARY names, or else the one in the jar. */
    static synchronized Binding load() {
        Binding binding = current.get();
        if (binding == null) {
            if (count == 0) {
                bindInOwnThread();
            }
            count++;
            binding = new Binding();
            current = new WeakReference<>(binding);
            // The cleaner's thread ends after this action.
            Cleaner.create().register(binding, Binding::release);
        }
        return binding;
    }

    /** Returns the binding that the caller keeps reachable. */
    static Binding current() {
        return current.get();
    }

    static void checkVersion(String version, File file) {
        if (!version.equals(Native.VERSION)) {
            throw new UnsatisfiedLinkError("the native library " + file + " has version " + version
                    + ", but the Java binding has version " + Native.VERSION + "; use the same version of both");
        }
    }

    private static synchronized void release() {
        if (--count == 0) {
            com.sun.jna.Native.unregister(Native.class);
        }
    }

    /** JNA leaves thread-local values behind, which would refer to its class loader. */
    private static void bindInOwnThread() {
        try {
            CompletableFuture.runAsync(Binding::bind, task -> Threads.daemon("inkfast-loader", task).start()).join();
        } catch (CompletionException failed) {
            if (failed.getCause() instanceof Error error) {
                throw error;
            }
            throw failed;
        }
    }

    @SuppressWarnings("deprecation") // JNA has NativeLibrary.close() only since 5.12.
    private static void bind() {
        // The library is disposed of below, and its functions remain usable. While a library is open, JNA keeps a
        // thread that refers to this class loader.
        NativeLibrary library = open();
        try {
            // Another version may lack functions, so check it before they are bound.
            byte[] version = new byte[64];
            long length = library.getFunction("inkfast_version").invokeLong(new Object[] {version, 64L});
            checkVersion(new String(version, 0, (int) Math.min(length, version.length), UTF_8), library.getFile());
            com.sun.jna.Native.register(Native.class, library);
        } finally {
            library.dispose();
        }
    }

    private static NativeLibrary open() {
        String path = System.getenv("INKFAST_LIBRARY");
        if (path != null && !path.isEmpty()) {
            return open(Path.of(path));
        }
        if (loaded != null && Platform.isLinux()) {
            // The file is deleted, but the dynamic loader still finds the library by that name, and maps no second
            // copy.
            return open(loaded);
        }
        try {
            Path file = Packed.unpack("libinkfast_c.so");
            try {
                NativeLibrary library = open(file);
                loaded = file;
                return library;
            } finally {
                Files.delete(file);
            }
        } catch (IOException | UnsatisfiedLinkError cause) {
            var error = new UnsatisfiedLinkError("cannot load the native library of Inkfast: " + cause.getMessage()
                    + "; set INKFAST_LIBRARY to the path of libinkfast_c.so");
            error.initCause(cause);
            throw error;
        }
    }

    private static NativeLibrary open(Path path) {
        Map<String, Integer> options = Map.of(Library.OPTION_OPEN_FLAGS, OPEN_FLAGS);
        return NativeLibrary.getInstance(path.toAbsolutePath().toString(), options);
    }
}
