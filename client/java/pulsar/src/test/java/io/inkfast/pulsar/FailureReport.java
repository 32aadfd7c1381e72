package io.inkfast.pulsar;

import org.testng.IConfigurationListener;
import org.testng.ITestListener;
import org.testng.ITestResult;

/** Prints why a test has failed. Without its default listeners, which write files, TestNG prints only the counts. */
public final class FailureReport implements ITestListener, IConfigurationListener {
    @Override
    public void onTestFailure(ITestResult result) {
        System.out.println("FAILED " + result.getMethod().getQualifiedName());
        result.getThrowable().printStackTrace(System.out);
    }

    @Override
    public void onConfigurationFailure(ITestResult result) {
        onTestFailure(result);
    }
}
