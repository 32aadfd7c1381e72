/**
 * The Java client of Inkfast, a replicated store of ledgers and logs. Start with {@link io.inkfast.Client}.
 *
 * <p>All objects are thread-safe. A blocking method parks in Java, so it suits virtual threads, and an interrupt makes
 * it throw {@link io.inkfast.UncheckedInterruptedException}. A null argument throws {@link NullPointerException}, and a
 * negative number or duration throws {@link IllegalArgumentException}. All errors of the native library are subclasses
 * of {@link io.inkfast.InkfastException}.
 */
package io.inkfast;
